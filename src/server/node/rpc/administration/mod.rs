//! Serves administrators' requests for the settings of a cluster and the timers of a service, for its rows
//! ([`service_data`]), for the [`component`], and for what that has logged ([`logs`]).

mod archive;
mod component;
mod erasure;
mod hand_over;
mod logs;
mod service_data;

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::machine::Command;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError, TimerAction, TimerPage, UpgradeRefusal};
use crate::server::node::coordinator::upgrade::FEATURE_LEVEL_TIMEOUT;
use crate::server::node::messages::event::{AdminChange, ClientEvent, HostRead};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::{MAX_HAND_OVER_TIMEOUT_MS, invalid};
use crate::service::limits::MAX_TIMER_NAME_BYTES;
use crate::settings::{ClusterSettings, Setting};
use crate::sys::clock::to_ms;
pub(super) use service_data::MAX_DATA_READS;

/// The interval between retries of a command while the cluster lacks the feature level for it.
const LEVEL_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Listener {
    /// Applies any given changes, and returns all settings. `client` is `None` for administrators.
    pub(super) async fn settings(
        &self,
        peer: String,
        client: Option<String>,
        changes: Vec<Setting>,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        if changes.is_empty() {
            let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
            return self.events.read(peer, client, HostRead::Settings, timeout_ms).await;
        }
        let not_changed = |reason: String| invalid(format!("the settings were not changed: {reason}"));
        // The machine would refuse the change too, but only after it was appended to the log.
        ClusterSettings::default().with(&changes).map_err(|error| not_changed(error.to_string()))?;
        let level = changes.iter().map(|setting| setting.level()).max().unwrap_or_default();
        let command = Command::ChangeSettings { by: client.clone(), changes };
        let write = AdminWrite { peer, client, command, kind: AdminChange::Settings(level), timeout_ms };
        self.write_as_admin(write).await?.map_err(not_changed)
    }

    /// Returns a page of a service's timers.
    pub(super) async fn timers(
        &self,
        peer: String,
        client: Option<String>,
        page: TimerPage,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        if page.limit > TimerPage::MAX_LIMIT {
            return Err(invalid(format!("a page has at most {} timers", TimerPage::MAX_LIMIT)));
        }
        page.after.as_deref().map_or(Ok(()), check_timer_name)?;
        let (page, timeout_ms) = (Box::new(page), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        self.events.read(peer, client, HostRead::Timers(page), timeout_ms).await
    }

    /// Runs or drops a timer of a service.
    pub(super) async fn change_timer(
        &self,
        peer: String,
        client: Option<String>,
        (name, action): (String, TimerAction),
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        check_timer_name(&name)?;
        let command = Command::ChangeTimer { by: client.clone(), name, action };
        let write = AdminWrite { peer, client, command, kind: AdminChange::Timer, timeout_ms };
        self.write_as_admin(write).await?.map_err(|reason| invalid(format!("the timer was not changed: {reason}")))
    }

    /// Replaces the seed of a cluster.
    /// Proposes a command, and returns its reply or the reason why it changed nothing.
    pub(super) async fn write_as_admin(&self, write: AdminWrite) -> Result<Result<Reply, String>, RequestError> {
        let AdminWrite { peer, client, command, kind, timeout_ms } = write;
        let max_ms = match kind {
            AdminChange::HandOver => MAX_HAND_OVER_TIMEOUT_MS,
            _ => MAX_REQUEST_TIMEOUT_MS,
        };
        let (start, timeout_ms) = (Instant::now(), timeout_ms.min(max_ms));
        // This keeps unauthorized commands out of the log. It also ensures that a new leader knows the cluster's level.
        let access = self.events.read(peer.clone(), client, HostRead::Access, timeout_ms);
        if let Reply::Failed(error) = access.await? {
            return Err(error);
        }
        loop {
            let left_ms = timeout_ms.saturating_sub(to_ms(start.elapsed()));
            let (peer, command) = (peer.clone(), command.encode());
            let event = |reply: oneshot::Sender<Reply>| ClientEvent::AdminWrite {
                peer,
                command,
                kind,
                timeout_ms: left_ms,
                reply: reply.into(),
            };
            // If the event loop has stopped, the outcome of the command is unknown.
            match self.events.ask(event).await.unwrap_or(Reply::Failed(RequestError::Unknown)) {
                // A cluster that was just created or restored might be about to reach the level.
                Reply::Failed(RequestError::NotUpgraded(refusal @ UpgradeRefusal::NotYet { .. })) => {
                    if start.elapsed() >= FEATURE_LEVEL_TIMEOUT.min(Duration::from_millis(timeout_ms / 2)) {
                        return Ok(Err(refusal.to_string()));
                    }
                    tokio::time::sleep(LEVEL_RETRY_INTERVAL).await;
                }
                Reply::Failed(RequestError::Skipped { fault, .. }) => {
                    let refusal = fault.hand_over_refusal().map(str::to_owned);
                    return Ok(Err(refusal.unwrap_or_else(|| format!("the backend has failed ({fault})"))));
                }
                Reply::Written { reply: Err(reason), .. } => return Ok(Err(reason)),
                Reply::Failed(error) => return Err(error),
                reply => return Ok(Ok(reply)),
            }
        }
    }
}

fn check_timer_name(name: &str) -> Result<(), RequestError> {
    if name.len() > MAX_TIMER_NAME_BYTES {
        return Err(invalid(format!("the name of a timer has at most {MAX_TIMER_NAME_BYTES} bytes")));
    }
    Ok(())
}

/// A command that needs admin access.
pub(super) struct AdminWrite {
    pub(super) peer: String,
    /// `None` for administrators.
    pub(super) client: Option<String>,
    pub(super) command: Command,
    pub(super) kind: AdminChange,
    pub(super) timeout_ms: u64,
}

/// Encodes a reply that can grow.
pub(super) fn to_json(value: &impl serde::Serialize) -> bytes::Bytes {
    serde_json::to_vec(value).expect("all keys are strings").into()
}

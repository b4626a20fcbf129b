//! Serves the requests that move a backend's state to a fresh instance: on its own, for a new seed, or for an erasure.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{AdminWrite, to_json};
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Kind, Machine};
use crate::protocol::hand_over::Steps;
use crate::protocol::{HandOver, Reply, RequestError};
use crate::server::node::messages::event::{AdminChange, CoordinatorEvent, ErasureEvent};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::{MAX_HAND_OVER_TIMEOUT_MS, invalid};
use crate::trial::{Trial, TrialError};
use crate::wasm::generate_seed;

/// A hand-over for a client that has admin access.
pub(super) struct HandOverOrder {
    pub(super) peer: String,
    pub(super) client: Option<String>,
    /// Whether the leader's machine has anything to gain.
    pub(super) is_needed: fn(&Machine) -> bool,
    pub(super) steps: Steps,
    pub(super) deadline: Instant,
}

impl Listener {
    pub(in crate::server::node::rpc) async fn hand_over_on_request(
        &self,
        peer: String,
        client: Option<String>,
        steps: Steps,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        let deadline = deadline_after(timeout_ms);
        // A trial takes as long as a snapshot and a restore. The entry ensures that only an administrator gets one, and
        // that this node leads.
        self.append_empty_entry(&peer, client.clone(), timeout_ms).await?.map_err(invalid)?;

        let is_needed = |machine: &Machine| machine.kind() == Kind::Backend;
        let hand_over = self.hand_over(HandOverOrder { peer, client, is_needed, steps, deadline }).await?;
        Ok(Reply::Answered { reply: Ok(to_json(&hand_over)) })
    }

    /// Replaces the seed, and then the instance whose generators might come from the old one.
    pub(in crate::server::node::rpc) async fn rotate_seed(
        &self,
        peer: String,
        client: Option<String>,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        let deadline = deadline_after(timeout_ms);
        let seed_index = match self.set_seed(peer.clone(), client.clone(), timeout_ms).await? {
            Reply::Written { index, .. } => index,
            failure => return Ok(failure),
        };

        // The seed has changed by now, so no error may say that nothing has.
        let is_needed = |machine: &Machine| machine.level() >= FeatureLevel::HAND_OVERS && machine.has_drawn_random();
        let hand_over =
            self.hand_over(HandOverOrder { peer, client, is_needed, steps: Steps::TrialAndEntry, deadline }).await;
        let hand_over = hand_over.map_err(|_| RequestError::Unknown)?;
        let index = if let HandOver::Done { index } = hand_over { index } else { seed_index };
        Ok(Reply::Written { index, reply: Ok(to_json(&hand_over)) })
    }

    pub(in crate::server::node::rpc) async fn set_seed(
        &self,
        peer: String,
        client: Option<String>,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        let command = Command::SetSeed { by: client.clone(), seed: generate_seed() };
        let write = AdminWrite { peer, client, command, kind: AdminChange::Seed, timeout_ms };
        self.write_as_admin(write).await?.map_err(|reason| invalid(format!("the seed was not changed: {reason}")))
    }

    /// Tries a hand-over on a copy, and proposes it unless that shows a loss.
    pub(super) async fn hand_over(&self, order: HandOverOrder) -> Result<HandOver, RequestError> {
        let HandOverOrder { peer, client, is_needed, steps, deadline } = order;
        if !self.inspect(peer.clone(), is_needed).await? {
            return Ok(HandOver::Needless);
        }

        if steps != Steps::Entry {
            // The entry takes about a third as long as its trial.
            let now = Instant::now();
            let trial_deadline = now + deadline.saturating_duration_since(now) * 2 / 3;
            let too_slow =
                |_| Ok(Some(Err(TrialError::NotRun("it has not finished in time: raise --timeout-ms".to_owned()))));
            let trial =
                timeout_at(trial_deadline, self.coordinator.try_hand_over(&peer)).await.unwrap_or_else(too_slow)?;
            let may_be_cured = |trial: &_| steps == Steps::Trial && matches!(trial, Err(TrialError::Refused(_)));
            let Some(trial) = trial.filter(|trial| !may_be_cured(trial)) else {
                return Ok(HandOver::Needless);
            };
            match Trial::without_losses(trial) {
                Err(reason) => return Ok(HandOver::Kept { reason }),
                Ok(trial) if steps != Steps::TrialAndEntry => return Ok(HandOver::Possible { unchecked: trial.notes }),
                Ok(_) => {}
            }
        }

        let timeout_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        let command = Command::HandOver { by: client.clone() };
        match self.write_as_admin(AdminWrite { peer, client, command, kind: AdminChange::HandOver, timeout_ms }).await?
        {
            Ok(Reply::Written { index, .. }) => Ok(HandOver::Done { index }),
            Ok(Reply::Failed(error)) => Err(error),
            Ok(_) => Err(RequestError::Unknown),
            Err(reason) => Ok(HandOver::Kept { reason }),
        }
    }

    /// Looks at the machine of a peer.
    pub(super) async fn inspect<T: Send + 'static>(
        &self,
        peer: String,
        look: impl FnOnce(&Machine) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let event = |reply: oneshot::Sender<T>| {
            let inspection = Box::new(move |machine: &Machine| drop(reply.send(look(machine))));
            CoordinatorEvent::Erasure(Box::new(ErasureEvent::Inspect { peer, inspection }))
        };
        // The machine has stopped since, or was replaced.
        self.events.ask(event).await.map_err(|_| RequestError::Overloaded)
    }

    /// Appends an entry that changes nothing. Unlike `AdvanceTime`, it does not call a backend before its deadline. Returns
    /// why the cluster cannot take it.
    pub(super) async fn append_empty_entry(
        &self,
        peer: &str,
        client: Option<String>,
        timeout_ms: u64,
    ) -> Result<Result<(), String>, RequestError> {
        let command = Command::ChangeSettings { by: client.clone(), changes: Vec::new() };
        let kind = AdminChange::Settings(FeatureLevel::SETTINGS);
        match self.write_as_admin(AdminWrite { peer: peer.to_owned(), client, command, kind, timeout_ms }).await? {
            Ok(Reply::Failed(error)) => Err(error),
            written => Ok(written.map(drop)),
        }
    }
}

pub(super) fn deadline_after(timeout_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms.min(MAX_HAND_OVER_TIMEOUT_MS))
}

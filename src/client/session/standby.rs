//! The standby: one thread that keeps the sessions of a process alive while their own runtime is blocked.
//!
//! A session's task and its connection run on the caller's runtime, so that a call changes no threads. The standby only
//! watches. Once a session is overdue, it pings out of band over connections of its own, and publishes the suspension
//! on time if that fails too. So it costs the nodes nothing as long as the session's task does its work.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::client::Client;
use crate::client::connection::twin::TwinKey;
use crate::client::routing::members::Members;
use crate::client::session::link::ping_out_of_band;
use crate::client::session::shared::{SessionStatus, SharedSession};
use crate::protocol::SessionSecret;
use crate::types::PeerId;

/// The thread starts with the first session that needs it, and ends with the process.
static RUNTIME: LazyLock<Option<Handle>> = LazyLock::new(|| {
    let started = start_thread();
    started.inspect_err(|error| tracing::warn!(%error, "cannot start a thread: a blocked runtime ends sessions")).ok()
});

/// The standby's connections. Thousands of clients with one certificate share them, since all are overdue together.
static TWINS: Mutex<BTreeMap<TwinKey, Weak<Client>>> = Mutex::new(BTreeMap::new());

/// The standby's view of one session.
pub(super) struct Standby {
    pub(super) client: Client,
    pub(super) members: Members,
    pub(super) secret: SessionSecret,
    pub(super) timeout: Duration,
    pub(super) shared: Arc<SharedSession>,
}

impl Standby {
    /// Watches the session until it has ended.
    pub(super) fn start(self, mut status: watch::Receiver<SessionStatus>) {
        let Some(runtime) = &*RUNTIME else { return };
        runtime.spawn(async move {
            tokio::select! {
                _ = status.wait_for(SessionStatus::has_ended) => {}
                () = self.run() => {}
            }
        });
    }

    async fn run(&self) {
        // The session's task pings out of band after half of the timeout. The rest must suffice for a handshake.
        let margin = self.timeout * 3 / 8;
        let mut twin = None;
        let mut expected = None;
        while let Some(alive_until) = self.shared.alive_until() {
            let overdue_at = alive_until.checked_sub(margin).unwrap_or(alive_until);
            if Instant::now() < overdue_at {
                if expected.is_some_and(|expected| expected < overdue_at) {
                    // The session's task is back.
                    twin = None;
                }
                expected = Some(overdue_at);
                sleep_until(overdue_at).await;
                continue;
            }

            if twin.is_none() {
                self.warn_if_blocked();
                twin = twin_of(&self.client);
            }
            // Boxed because it is rare and large.
            Box::pin(self.cover(twin.as_deref(), alive_until)).await;
            expected = None;
        }
    }

    /// Pings all members, since the leader might have changed, and waits for a quarter of the timeout.
    async fn cover(&self, twin: Option<&Client>, alive_until: Instant) {
        let until = Instant::now() + self.timeout / 4;
        let pinging = async {
            let Some(client) = twin.map(|twin| self.client.through(twin)) else { return };
            let members = self.members.borrow().clone();
            let pings = members.iter().map(|peer| self.ping(&client, peer));
            // A node that does not answer gets the next ping.
            let _ = timeout_at(until, join_all(pings)).await;
        };
        let watching = async {
            sleep_until(alive_until.min(until)).await;
            self.shared.refresh_status();
            sleep_until(until).await;
        };
        join(pinging, watching).await;
    }

    async fn ping(&self, client: &Client, peer: &PeerId) {
        let Some(ping) = self.shared.extra_ping() else { return };
        let fired = ping_out_of_band(client, peer, ping.session, self.secret).await;
        // Any other leader only postpones the expiry.
        if let Some(fired) = fired.filter(|_| ping.peer.as_ref() == Some(peer)) {
            self.shared.pong_of_standby(&ping, fired);
        }
    }

    fn warn_if_blocked(&self) {
        if self.shared.task_delay() >= self.timeout / 8 {
            tracing::warn!(
                "the tokio runtime of a session is blocked: the session stays alive, but its calls and triggers wait; \
                 move blocking work to spawn_blocking"
            );
        }
    }
}

fn start_thread() -> std::io::Result<Handle> {
    let (sender, receiver) = std::sync::mpsc::channel();
    // The runtime is built there, because it could not be dropped within the caller's.
    std::thread::Builder::new().name("zraft-standby".to_owned()).spawn(move || {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(std::future::pending::<()>());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    receiver.recv().map_err(std::io::Error::other)?
}

/// Returns `None` if no socket can be opened.
fn twin_of(client: &Client) -> Option<Arc<Client>> {
    let mut twins = TWINS.lock().unwrap_or_else(PoisonError::into_inner);
    twins.retain(|_, twin| twin.strong_count() > 0);
    let key = client.twin_key();
    if let Some(twin) = twins.get(&key).and_then(Weak::upgrade) {
        return Some(twin);
    }

    let twin = Arc::new(client.twin().ok()?);
    twins.insert(key, Arc::downgrade(&twin));
    Some(twin)
}

//! When a client stops sending new requests on a connection.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::client::connection::node_activity::NodeActivity;
use crate::transport::Connection;

/// Whether a connection takes new requests. Pending requests continue in any case.
///
/// A connection is *drained* for good when it is lost or replaced, or when its node announces its shutdown. It is
/// *suspended* while its node is silent: the node might only have paused, and new handshakes from all its clients would
/// pause it again.
#[derive(Clone)]
pub(in crate::client) struct DrainState(Arc<Shared>);

struct Shared {
    is_draining: AtomicBool,
    silence: Mutex<Option<Silence>>,
    changed: Notify,
    /// How often any of the client's connections has become unavailable.
    losses: Arc<AtomicU64>,
    node: Arc<NodeActivity>,
}

/// When a connection was suspended, and how many datagrams had arrived by then.
#[derive(Clone, Copy)]
pub(in crate::client) struct Silence {
    pub(in crate::client) since: Instant,
    pub(in crate::client) received: u64,
}

impl DrainState {
    pub(in crate::client) fn new(losses: Arc<AtomicU64>, node: Arc<NodeActivity>) -> Self {
        let (is_draining, silence, changed) = Default::default();
        Self(Arc::new(Shared { is_draining, silence, changed, losses, node }))
    }

    /// What this process hears from the node, on all its connections.
    pub(in crate::client) fn node(&self) -> &NodeActivity {
        &self.0.node
    }

    pub(in crate::client) fn is_available(&self) -> bool {
        !self.is_draining() && self.silence().is_none()
    }

    pub(in crate::client) fn is_draining(&self) -> bool {
        self.0.is_draining.load(Ordering::Acquire)
    }

    pub(in crate::client) fn silence(&self) -> Option<Silence> {
        *self.0.silence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts draining.
    pub(in crate::client) fn start(&self) {
        if !self.0.is_draining.swap(true, Ordering::AcqRel) {
            self.report_loss();
        }
    }

    /// Records that nothing has arrived after `received` datagrams, although something was sent.
    pub(in crate::client) fn suspend(&self, received: u64) {
        let mut silence = self.0.silence.lock().unwrap_or_else(PoisonError::into_inner);
        if silence.is_none_or(|silence| silence.received != received) {
            *silence = Some(Silence { since: Instant::now(), received });
            self.report_loss();
        }
    }

    pub(in crate::client) fn resume(&self) {
        *self.0.silence.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Waits until draining starts. Cancel safe.
    pub(in crate::client) async fn started(&self) {
        self.wait_until(Self::is_draining).await;
    }

    /// Waits until the connection is drained or suspended. Cancel safe.
    pub(in crate::client) async fn unavailable(&self) {
        self.wait_until(|state| !state.is_available()).await;
    }

    async fn wait_until(&self, holds: fn(&Self) -> bool) {
        loop {
            let mut changed = pin!(self.0.changed.notified());
            // Register for the notification first, so that none is missed between the check and the wait.
            changed.as_mut().enable();
            if holds(self) {
                return;
            }
            changed.await;
        }
    }

    fn report_loss(&self) {
        self.0.losses.fetch_add(1, Ordering::Release);
        self.0.changed.notify_waiters();
    }
}

/// A node is silent if something was sent to it and then nothing arrived for this long, or for three round trips if
/// they take longer. This is half an election timeout, so no request waits for a dead leader once there is a new one.
pub(in crate::client) const MIN_SILENCE_TIMEOUT: Duration = Duration::from_millis(250);
const SILENCE_TIMEOUT_RTTS: u32 = 3;

/// The minimum instead, while the node answers on other connections. This one is then more likely slow than broken.
pub(in crate::client) const BUSY_SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection may take to deliver anything after something was sent.
pub(in crate::client) fn silence_timeout(connection: &Connection) -> Duration {
    MIN_SILENCE_TIMEOUT.max(connection.rtt() * SILENCE_TIMEOUT_RTTS)
}

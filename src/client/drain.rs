//! When a client stops sending new requests on a connection.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::transport::Connection;

/// Whether a connection is being drained: new requests go elsewhere, and pending requests continue. Draining starts
/// when the connection is lost, or when the node is silent or announces its shutdown.
#[derive(Clone)]
pub(super) struct DrainState {
    is_draining: Arc<AtomicBool>,
    started: Arc<Notify>,
    /// The number of the client's connections that have ended so far.
    losses: Arc<AtomicU64>,
}

impl DrainState {
    pub(super) fn new(losses: Arc<AtomicU64>) -> Self {
        Self { is_draining: Arc::default(), started: Arc::default(), losses }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    pub(super) fn start(&self) {
        if !self.is_draining.swap(true, Ordering::AcqRel) {
            self.losses.fetch_add(1, Ordering::Release);
            self.started.notify_waiters();
        }
    }

    /// Waits until draining starts. Cancel safe.
    pub(super) async fn started(&self) {
        let mut started = pin!(self.started.notified());
        // Register for the notification first, so that none is missed between the check and the wait.
        started.as_mut().enable();
        if !self.is_draining() {
            started.await;
        }
    }
}

/// A node is silent if something was sent to it and then nothing arrived for this long, or for three round trips if
/// they take longer. This is half an election timeout, so no request waits for a dead leader once there is a new one.
pub(super) const MIN_SILENCE_TIMEOUT: Duration = Duration::from_millis(250);
const SILENCE_TIMEOUT_RTTS: u32 = 3;

/// How long a connection may take to deliver anything after something was sent.
pub(super) fn silence_timeout(connection: &Connection) -> Duration {
    MIN_SILENCE_TIMEOUT.max(connection.rtt() * SILENCE_TIMEOUT_RTTS)
}

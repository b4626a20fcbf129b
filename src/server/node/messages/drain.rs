//! Connection draining: the state that connections and the event loop share while the node shuts down.
//!
//! The event loop sets `closing` once the node no longer leads any cluster (`event_loop::shutdown`). Connections then
//! tell their clients to use other nodes. The node stops when no request is open: immediately if no client is
//! connected, and otherwise after a while.
//!
//! Clients are notified before their connections close, because a client that loses its connection cannot know whether
//! its write was applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

/// Counts clients and their open requests, and announces the shutdown to their connections. Cheap to clone.
#[derive(Clone)]
pub(in crate::server::node) struct ConnectionDrain {
    closing: Arc<watch::Sender<bool>>,
    requests: Arc<AtomicUsize>,
    clients: Arc<AtomicUsize>,
}

/// Counts one client or request while it exists.
pub(in crate::server::node) struct DrainGuard(Arc<AtomicUsize>);

impl ConnectionDrain {
    pub(in crate::server::node) fn new() -> Self {
        Self { closing: Arc::new(watch::Sender::new(false)), requests: Arc::default(), clients: Arc::default() }
    }

    /// Counts a client's connection.
    pub(in crate::server::node) fn client(&self) -> DrainGuard {
        DrainGuard::new(&self.clients)
    }

    /// Counts a client's request, until the reply is written.
    pub(in crate::server::node) fn request(&self) -> DrainGuard {
        DrainGuard::new(&self.requests)
    }

    /// Like [`request`](Self::request), for a client without a connection, which cannot be told to go elsewhere in
    /// advance. Returns `None` if it must do so now.
    pub(in crate::server::node) fn request_unless_closing(&self) -> Option<DrainGuard> {
        // Count it first, so that the event loop either sees the request, or has closed before the check.
        let guard = self.request();
        (!*self.closing.borrow()).then_some(guard)
    }

    /// Makes all connections tell their clients to use other nodes.
    pub(in crate::server::node) fn close(&self) {
        self.closing.send_replace(true);
    }

    /// Waits for [`close`](Self::close).
    pub(in crate::server::node) async fn closing(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.closing.subscribe().wait_for(|is_closing| *is_closing).await;
    }

    pub(in crate::server::node) fn has_requests(&self) -> bool {
        self.requests.load(Ordering::Relaxed) > 0
    }

    pub(in crate::server::node) fn has_clients(&self) -> bool {
        self.client_count() > 0
    }

    pub(in crate::server::node) fn client_count(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }
}

impl DrainGuard {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

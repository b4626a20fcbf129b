//! Nodes before version 0.3.0 cannot locate one cluster, so clients poll their whole status. That is expensive for a node
//! with many clusters, so all watchers of a client share each answer.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::protocol::NodeStatus;

/// How long an answer is shared.
pub(in crate::client) const STATUS_INTERVAL: Duration = Duration::from_secs(3);

/// The status of one node, and when it was first wanted.
#[derive(Default)]
pub(in crate::client) struct PolledStatus(Mutex<Option<(Instant, Arc<OnceCell<NodeStatus>>)>>);

impl PolledStatus {
    /// Returns the cell for the current interval. The first caller fills it.
    pub(in crate::client) fn current(&self) -> Arc<OnceCell<NodeStatus>> {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        latest.take_if(|(since, _)| since.elapsed() >= STATUS_INTERVAL);
        Arc::clone(&latest.get_or_insert_with(|| (Instant::now(), Arc::default())).1)
    }
}

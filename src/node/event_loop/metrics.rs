//! Collects the node's metrics.

use crate::node::event_loop::state::EventLoop;
use crate::node::peer::HostedPeer;
use crate::node::telemetry::metrics::NodeMetrics;
use crate::types::Incarnation;

impl EventLoop {
    /// Only copies numbers and formats nothing, so it costs as little as a few requests, even with a thousand clusters.
    pub(super) fn metrics(&self) -> NodeMetrics {
        let peers = self.by_name.values().filter_map(|incarnation| Some((incarnation, self.peers.get(incarnation)?)));
        let of_peer = |(incarnation, peer): (&Incarnation, &HostedPeer)| {
            let not_ready = peer.not_ready(self.startup_progress.is_waiting(*incarnation), &self.full_disks);
            peer.metrics(not_ready, |node| self.quiescence.is_alive(node))
        };
        NodeMetrics {
            clusters: peers.map(of_peer).collect(),
            is_stopping: self.shutdown.is_some(),
            is_disk_full: self.full_disks.contains(&self.parts.node),
            starting: self.startup_progress.waiting(),
            client_connections: self.parts.drain.client_count(),
            clock_ahead_ms: self.clocks.compared.ahead_of_majority_ms(self.now().monotonic_ms),
        }
    }
}

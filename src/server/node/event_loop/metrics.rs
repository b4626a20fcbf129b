//! Collects the node's metrics, and hands out the meters of its peers.

use std::sync::Arc;

use crate::access::Access;
use crate::protocol::RequestError;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::probes::Probes;
use crate::server::node::peer::HostedPeer;
use crate::server::telemetry::functions::MeteredPeer;
use crate::server::telemetry::metrics::NodeMetrics;

impl EventLoop {
    /// Mostly copies numbers, so it costs as little as a few requests, even with a thousand clusters.
    pub(super) fn metrics(&self) -> NodeMetrics {
        let of_peer = |peer: &HostedPeer| {
            let not_ready = self.condition_of(peer.replica.raft().id()).not_ready();
            peer.metrics(not_ready, |node| self.quiescence.is_alive(node), self.now().monotonic_ms)
        };
        let Probes { ready, serving } = self.probes();
        NodeMetrics {
            serving,
            ready,
            clusters: self.peers.named().map(of_peer).collect(),
            is_stopping: self.shutdown.is_some(),
            is_disk_full: self.full_disks.contains(&self.parts.node),
            memory: self.memory_policy.state(),
            starting: self.peers.starting_count(),
            busy_threads: self.parts.threads.busy_times(),
            client_connections: self.parts.drain.client_count(),
            log_ahead_ms: self.logs_ahead().map(|(_, lead_ms)| lead_ms).max().unwrap_or(0),
            clock_ahead_ms: self.clocks.compared.ahead_of_majority_ms(self.now().monotonic_ms),
        }
    }

    /// Returns a peer's meter to an administrator or to an admin of its cluster. The peer's own access list decides, so
    /// that the logs can be read while the cluster has no leader.
    pub(super) fn meter_of(&mut self, name: &str, client: Option<&str>) -> Result<MeteredPeer, RequestError> {
        let (_, peer) = self.peer_named(name)?;
        let replica = &peer.replica;
        if let Some(client) = client {
            replica.access().list.check_client(client, Access::Admin).map_err(RequestError::AccessDenied)?;
        }
        Ok(MeteredPeer {
            meter: Arc::clone(&peer.usage.meter),
            members: peer.membership().peers,
            is_current: peer.applies_entries() && replica.raft().leader().is_some(),
        })
    }
}

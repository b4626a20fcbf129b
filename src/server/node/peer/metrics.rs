//! Collects a peer's metrics.

use crate::protocol::SnapshotProgress;
use crate::raft;
use crate::server::node::peer::HostedPeer;
use crate::server::telemetry::metrics::{ClusterMetrics, LeaderMetrics};
use crate::types::{Incarnation, NodeAddr};

impl HostedPeer {
    /// Collects the peer's metrics. `not_ready` is why it fails `/readyz`, if it does. `is_alive` reports the
    /// liveness of other nodes, which a quiescent peer does not track itself.
    pub(in crate::server::node) fn metrics(
        &self,
        not_ready: Option<String>,
        is_alive: impl Fn(&NodeAddr) -> bool,
        now_ms: u64,
    ) -> ClusterMetrics {
        let (replica, usage) = (&self.replica, &self.usage);
        let raft = replica.raft().status();
        let service = self.service_usage();
        ClusterMetrics {
            peer: self.record.peer.clone(),
            not_ready,
            is_healthy: replica.impairment().is_none(),
            has_leader: raft.leader.is_some(),
            term: raft.term.0,
            voters: replica.raft().configuration().voters.len() as u64,
            leader: replica.raft().is_leader().then(|| self.leader_metrics(&raft, is_alive)),
            log_entries: (raft.last.index.0 + 1).saturating_sub(raft.first.0),
            log_bytes: replica.log_bytes(),
            commit: raft.commit.0,
            applied: replica.machine().0.0,
            snapshot_time_ms: replica.raft().snapshot().map(|meta| meta.time_ms),
            sessions: replica.session_count() as u64,
            orphans: replica.orphans().len() as u64,
            oldest_orphan: replica.orphans().next().map(|session| session.0),
            live_queries: self.live_clients.count() as u64,
            writes: usage.writes,
            queries: usage.queries,
            shed_requests: usage.shed,
            faults: usage.faults + usage.meter.service_crashes(),
            fuel: usage.meter.total_fuel(),
            apply_time: usage.meter.apply_time(),
            fresh_calls: usage.meter.fresh_calls(),
            rolled_back_calls: usage.meter.rolled_back_calls(),
            backend: Some(self.memory()).filter(|memory| service.is_none() && memory.used_bytes > 0),
            service,
            sender: self.outside.sender.as_ref().map(|sender| sender.1.handle.metrics()),
            archive_lag_ms: self.archive_status(now_ms).map(|status| status.lag_ms),
        }
    }

    fn leader_metrics(&self, status: &raft::Status, is_alive: impl Fn(&NodeAddr) -> bool) -> LeaderMetrics {
        let raft = self.replica.raft();
        let is_lost = |member: &Incarnation| raft.address(*member).is_some_and(|peer| !is_alive(peer.node()));
        let members = status.followers.iter().map(|follower| follower.id);
        let silent = if status.is_quiescent { members.filter(is_lost).count() } else { raft.silent_members().count() };
        let matched = status.followers.iter().map(|follower| follower.matched).min();
        LeaderMetrics {
            silent_members: silent as u64,
            waiting_writes: self.replica.waiting_writes() as u64,
            lag_entries: matched.map_or(0, |matched| status.last.index.0.saturating_sub(matched.0)),
        }
    }

    /// Describes how this peer is behind its cluster, if it is.
    pub(in crate::server::node) fn lag(&self, receiving: Option<SnapshotProgress>) -> Option<String> {
        if let Some(SnapshotProgress { done_bytes, total_bytes, .. }) = receiving {
            let percent = done_bytes.saturating_mul(100) / total_bytes.max(1);
            return Some(format!("its peer here is receiving a snapshot ({percent}%)"));
        }
        if self.has_caught_up {
            return None;
        }
        let state = if self.votes() { "is catching up with the leader" } else { "is joining, and does not vote yet" };
        Some(format!("its peer here {state}"))
    }

    /// Returns why this peer cannot serve clients, apart from its lag.
    pub(in crate::server::node) fn outage(&self) -> Option<String> {
        if let Some(reason) = self.machine_state.stop_reason() {
            return Some(format!("its peer here has stopped: {reason}"));
        }
        if let Some(reason) = self.limitation() {
            return Some(reason);
        }
        if let Some(at) = self.replica.quarantine() {
            return Some(format!("its peer here is in quarantine since entry {at}, until it has the leader's state"));
        }
        if self.replica.raft().leader().is_none() {
            return Some("it has no leader that this node can reach; are most of its peers running?".to_owned());
        }
        self.machine_state.is_starting().then(|| "its state is being restored".to_owned())
    }
}

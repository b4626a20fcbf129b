//! Refuses writes while disks are full. `safety::disk_space` defines the rules.

use std::time::Duration;

use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::lifecycle::Transition;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::job::MachineJob;
use crate::types::{Incarnation, NodeAddr};
use crate::util::task;

/// Delay before a machine that ran out of disk space tries to start again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl EventLoop {
    /// Returns the nodes whose full disks prevent this leader from accepting writes. Returns `None` for a follower,
    /// which redirects clients to the leader and leaves the decision to it.
    pub(super) fn nodes_blocking_writes(&self, name: &str) -> Option<Vec<NodeAddr>> {
        self.nodes_blocking_writes_of(self.incarnation_named(name)?)
    }

    /// Like [`Self::nodes_blocking_writes`], but looks the peer up by incarnation.
    pub(super) fn nodes_blocking_writes_of(&self, peer: Incarnation) -> Option<Vec<NodeAddr>> {
        let replica = self.peers.get(&peer).map(|peer| &peer.replica).filter(|replica| replica.raft().is_leader())?;
        if replica.is_stalled() {
            return Some(vec![self.parts.node.clone()]);
        }
        if self.full_disks.is_empty() { None } else { self.full_disks.blocking_writes(replica.raft().configuration()) }
    }

    /// Takes what another node says about its disk. Senders must learn of a change, even in quiescent clusters.
    pub(super) fn note_disk_of(&mut self, node: &NodeAddr, is_full: bool) {
        if self.full_disks.contains(node) == is_full {
            return;
        }
        self.full_disks.set(node, is_full);
        for (incarnation, _) in self.peers.iter().filter(|(_, peer)| peer.outside.sender.is_some()) {
            self.touched.insert(*incarnation);
        }
    }

    /// Detects commits and migrations that ran out of disk space partway. They block, and send no event until they
    /// finish.
    pub(super) fn note_waiting_states(&mut self) {
        let snapshots = self.parts.store.snapshots();
        self.peers.for_each_active(|incarnation, peer| {
            let lacks_space = peer.replica.may_write_state() && snapshots.is_waiting_for_space(incarnation);
            if peer.replica.set_lacks_space(lacks_space) && lacks_space {
                tracing::error!(peer = %peer.record.peer, "a checkpoint or a migration waits for room in snapshot_dir");
            }
        });
    }

    /// Handles a machine that cannot start because the disk is full. It retries until there is space.
    pub(super) fn machine_lacks_space(&mut self, incarnation: Incarnation, reason: String) {
        let Some(peer) = self.running_peer(incarnation) else { return };
        if peer.machine_state().obstacles().lacks_space.is_none() {
            tracing::error!(peer = %peer.record.peer, reason, "the machine of the peer waits for room on the disk");
        }
        self.machine_changed(incarnation, Transition::LacksSpace(reason));

        let workers = self.parts.workers.clone();
        task::spawn(async move {
            tokio::time::sleep(RETRY_AFTER).await;
            workers.give(incarnation, MachineJob::RetryStart);
        });
    }

    /// Handles this node's disk becoming full, or having free space again.
    pub(super) fn disk_full_changed(&mut self, is_full: bool) {
        if is_full {
            tracing::error!(node = %self.parts.node, "the disk is full: writes are refused until there is room");
        } else {
            tracing::info!(node = %self.parts.node, "the disk has room again: writes are accepted");
        }
        let (severity, text) = match is_full {
            true => (Severity::Error, "the disk is full: writes are refused"),
            false => (Severity::Info, "the disk has room again: writes are accepted"),
        };
        self.parts.recent.add(severity, None, text);
        self.full_disks.set(&self.parts.node, is_full);
        self.report_disk_troubles();
        for (incarnation, peer) in self.peers.running() {
            peer.replica.disk_full_changed(is_full);
            self.touched.insert(*incarnation);
        }
    }
}

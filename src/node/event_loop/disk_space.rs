//! Refuses writes while disks are full. `node::disk_space` has the rules.

use std::time::Duration;

use crate::node::event_loop::state::EventLoop;
use crate::node::telemetry::recent::Severity;
use crate::node::workers::job::MachineJob;
use crate::types::{Incarnation, NodeAddr};

/// How long a machine that has found no room waits before it looks again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl EventLoop {
    /// The nodes whose full disks keep this leader from taking writes. None for a follower, since it sends clients to
    /// the leader, which knows better.
    pub(super) fn nodes_blocking_writes(&self, name: &str) -> Option<Vec<NodeAddr>> {
        self.nodes_blocking_writes_of(*self.by_name.get(name)?)
    }

    /// The same for a peer that is given by its replica ID.
    pub(super) fn nodes_blocking_writes_of(&self, peer: Incarnation) -> Option<Vec<NodeAddr>> {
        let replica = self.peers.get(&peer).map(|peer| &peer.replica).filter(|replica| replica.raft().is_leader())?;
        if replica.is_stalled() {
            return Some(vec![self.parts.node.clone()]);
        }
        if self.full_disks.is_empty() { None } else { self.full_disks.blocking_writes(replica.raft().configuration()) }
    }

    /// Notes the commits and migrations that have found the disk full halfway. They wait, and report nothing until they end.
    pub(super) fn note_waiting_states(&mut self) {
        let snapshots = self.parts.store.snapshots();
        for incarnation in &self.quiescence.active {
            let Some(peer) = self.peers.get_mut(incarnation) else { continue };
            let lacks_space = peer.replica.may_write_state() && snapshots.is_waiting_for_space(*incarnation);
            if peer.replica.set_lacks_space(lacks_space) && lacks_space {
                tracing::error!(peer = %peer.record.peer, "a checkpoint or a migration waits for room in snapshot_dir");
            }
        }
    }

    /// A peer's machine cannot start on a full disk. It tries again until there is room.
    pub(super) fn machine_lacks_space(&mut self, incarnation: Incarnation, reason: String) {
        let Some(peer) = self.running_peer(incarnation) else { return };
        if peer.lacks_space.is_none() {
            tracing::error!(peer = %peer.record.peer, reason, "the machine of the peer waits for room on the disk");
        }
        peer.lacks_space = Some(reason);
        let workers = self.parts.workers.clone();
        tokio::spawn(async move {
            tokio::time::sleep(RETRY_AFTER).await;
            workers.give(incarnation, MachineJob::RetryStart);
        });
    }

    /// This node's disk has become full, or has free space again.
    pub(super) fn disk_full_changed(&mut self, is_full: bool) {
        if is_full {
            tracing::error!(node = %self.parts.node, "the disk is full: writes are refused until there is room");
            // Quiescent leaders may have to transfer leadership.
            self.wake_leaders(|_| true);
        } else {
            tracing::info!(node = %self.parts.node, "the disk has room again: writes are accepted");
        }
        let (severity, text) = match is_full {
            true => (Severity::Error, "the disk is full: writes are refused"),
            false => (Severity::Info, "the disk has room again: writes are accepted"),
        };
        self.parts.recent.add(severity, None, text);
        self.full_disks.set(&self.parts.node, is_full);
        for (incarnation, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.stopped.is_none()) {
            peer.replica.disk_full_changed(is_full);
            self.touched.insert(*incarnation);
        }
    }
}

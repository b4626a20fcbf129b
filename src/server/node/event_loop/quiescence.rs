//! Idle clusters: puts peers to sleep, wakes them, and monitors the nodes that they depend on.
//!
//! A quiescent replica gets no ticks and does not notice when its leader dies (`raft::quiesce`). Nodes that share a
//! quiescent cluster therefore exchange liveness frames: one small periodic frame per pair of nodes, regardless of the
//! number of clusters. If a node is silent for one and a half election timeouts, or its process has restarted, its
//! leaders might be gone. Their followers on this node then wake up and campaign after a random delay, as they would
//! after missing heartbeats.
//!
//! This does not detect a leader that has stopped while its node keeps running. In that case the next request to any
//! peer wakes the followers, which then notice the missing heartbeats.
//!
//! If a component has a deadline, the cluster's leader wakes shortly before it (`Replica::wakes_at_ms`).
//!
//! When a peer has been quiescent for a long time, its machine is unloaded, and restored on demand.

use std::collections::BTreeSet;

use crate::server::memory::shares::MIN_SHARE_BYTES;
use crate::server::node::event_loop::liveness::{ALIVE_TICKS, NodeLiveness};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::wire::NodeFrame;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::lifecycle::{MachineState, Transition};
use crate::server::node::timing::ELECTION_TICKS;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::job::MachineJob;
use crate::sys::clock::to_ms;
use crate::types::{Incarnation, NodeAddr};

/// Ticks between scans for idle machines, and for nodes that no longer share a quiescent cluster.
const CLEANUP_TICKS: u32 = 2 * ELECTION_TICKS;

/// Sent in place of the process ID when the receiver expects to share a cluster with the sender, but does not. It means
/// that the sender has lost the files of its peers.
const SHARES_NOTHING: u64 = 0;

/// Maximum number of machines unloaded per scan. Some take a snapshot first, and that work should be spread out.
const MAX_DROPPED_AT_ONCE: usize = 64;

impl EventLoop {
    /// Records whether a peer has become quiescent or active. The change to quiescent is only checked on ticks.
    pub(super) fn update_quiescence(&mut self, incarnation: Incarnation, is_tick: bool) {
        let was_quiescent = self.peers.is_quiescent(&incarnation);
        if !is_tick && !was_quiescent {
            return;
        }
        let Some(peer) = self.peers.get(&incarnation) else { return };
        let is_quiescent = peer.is_quiescent();
        if is_quiescent == was_quiescent {
            return;
        }
        if !is_quiescent {
            self.peers.activate(incarnation);
            self.quiescence.wakes.set(incarnation, None);
            self.seed_contacts(incarnation);
            return;
        }
        for node in peer.other_nodes(&self.parts.node) {
            if !self.quiescence.nodes.contains_key(node) {
                self.quiescence.nodes.insert(node.clone(), NodeLiveness::default());
            }
        }
        let now_ms = self.now().monotonic_ms;
        self.peers.quiesce(incarnation, now_ms);
        self.schedule_wake(incarnation);
    }

    /// Schedules the wake-up of a quiescent peer for its next deadline.
    pub(super) fn schedule_wake(&mut self, incarnation: Incarnation) {
        if let Some(peer) = self.peers.get(&incarnation).filter(|_| self.peers.is_quiescent(&incarnation)) {
            self.quiescence.wakes.set(incarnation, peer.replica.wakes_at_ms());
        }
    }

    /// Returns the time since a node was last heard from. It stands in for its members of quiescent clusters.
    pub(super) fn silent_ms_of_node(&self, node: &NodeAddr) -> Option<u64> {
        if *node == self.parts.node {
            return Some(0);
        }
        let silent_ticks = self.quiescence.silent_ticks(node)?;
        Some(u64::from(silent_ticks).saturating_mul(to_ms(self.parts.tick)))
    }

    /// Seeds the contact times of a cluster that has become active from the times at which its nodes were last heard
    /// from.
    fn seed_contacts(&mut self, incarnation: Incarnation) {
        let now_ms = self.now().monotonic_ms;
        let Some(raft) = self.peers.get(&incarnation).map(|peer| peer.replica.raft()) else { return };
        let heard = raft.configuration().members().into_iter().filter_map(|member| {
            let silent_ms = self.silent_ms_of_node(raft.address(member)?.node())?;
            Some((member, now_ms.saturating_sub(silent_ms)))
        });
        let heard: Vec<_> = heard.collect();
        if let Some(peer) = self.peers.get_mut(&incarnation) {
            heard.into_iter().for_each(|(member, at_ms)| peer.contacts.heard(member, at_ms));
        }
    }

    /// Wakes the peers that are due, detects lost nodes, and sends liveness frames.
    pub(super) fn tick_quiescence(&mut self) {
        // Waking a peer early does no harm.
        let latest_ms = self.round_times.compared.wall_ms.max(self.round_times.lone.wall_ms);
        for incarnation in self.quiescence.wakes.take_due(latest_ms) {
            if let Some(peer) = self.running_peer(incarnation) {
                peer.replica.wake();
            }
        }
        for node in self.quiescence.tick() {
            tracing::warn!(%node, "the node is silent: waking quiescent clusters that it may have led");
            self.parts.recent.add(Severity::Warning, None, format!("node {node} is silent"));
            self.node_lost(&node);
        }
        if self.quiescence.ticks.is_multiple_of(ALIVE_TICKS) {
            let is_disk_full = self.full_disks.contains(&self.parts.node);
            let frame = NodeFrame::Alive { life: self.quiescence.process, is_disk_full };
            for node in self.quiescence.nodes.keys() {
                self.parts.network.send(node, true, &frame);
            }
        }
        if self.quiescence.ticks.is_multiple_of(CLEANUP_TICKS) {
            self.forget_unshared_nodes();
            self.drop_idle_machines();
        }
    }

    /// Handles a liveness frame from another node.
    pub(super) fn node_alive(&mut self, from: &NodeAddr, process: u64, is_disk_full: bool) {
        let Some(liveness) = self.quiescence.nodes.get_mut(from) else {
            if process != SHARES_NOTHING && !self.shares_cluster(from) {
                let is_disk_full = self.full_disks.contains(&self.parts.node);
                self.parts.network.send(from, true, &NodeFrame::Alive { life: SHARES_NOTHING, is_disk_full });
            }
            return;
        };
        let before = liveness.process.replace(process);
        self.quiescence.heard_from(from);
        self.note_disk_of(from, is_disk_full);
        if before.is_some_and(|before| before != process) {
            tracing::info!(node = %from, "the node was restarted: waking quiescent clusters that it led");
            self.parts.recent.add(Severity::Info, None, format!("node {from} was restarted"));
            self.node_lost(from);
        }
        if process == SHARES_NOTHING && before != Some(SHARES_NOTHING) {
            // Local leaders expect peers on that node. Their heartbeats will reveal that those peers are gone.
            self.wake_leaders_of_peers_on(from);
        }
    }

    /// Wakes the peers that depend on a node which has opened a new connection. They might have missed anything since
    /// the previous one, even their own removal, if this node was paused and so could not notice the silence.
    pub(super) fn node_reconnected(&mut self, node: &NodeAddr) {
        self.peers.for_each_quiescent(|incarnation, peer| {
            if peer.other_nodes(&self.parts.node).any(|other| other == node) {
                peer.replica.wake();
                self.touched.insert(incarnation);
            }
        });
    }

    /// Whether any local peer's cluster has a member on `node`.
    pub(super) fn shares_cluster(&self, node: &NodeAddr) -> bool {
        self.peers.values().any(|peer| peer.other_nodes(&self.parts.node).any(|other| other == node))
    }

    /// Wakes the followers whose leader might have been on a lost node, and the leaders that might have lost their
    /// quorum.
    fn node_lost(&mut self, node: &NodeAddr) {
        self.peers.for_each_quiescent(|incarnation, peer| {
            let raft = peer.replica.raft();
            let is_alive = |voter| raft.address(voter).is_none_or(|peer| self.quiescence.is_alive(peer.node()));
            if raft.is_leader() {
                if raft.configuration().has_quorum(is_alive) {
                    return;
                }
                peer.replica.wake();
            } else if raft.leader().and_then(|leader| raft.address(leader)).is_none_or(|leader| leader.node() == node) {
                peer.replica.suspect_leader();
            } else {
                return;
            }
            self.touched.insert(incarnation);
        });
    }

    /// Wakes the quiescent leaders on this node that `is_concerned` selects.
    pub(super) fn wake_leaders(&mut self, is_concerned: impl Fn(&HostedPeer) -> bool) {
        self.peers.for_each_quiescent(|incarnation, peer| {
            if peer.replica.raft().is_leader() && is_concerned(peer) {
                peer.replica.wake();
                self.touched.insert(incarnation);
            }
        });
    }

    fn forget_unshared_nodes(&mut self) {
        let quiescent = self.peers.quiescent().map(|(incarnation, _)| &self.peers[&incarnation]);
        let shared: BTreeSet<&NodeAddr> = quiescent.flat_map(|peer| peer.other_nodes(&self.parts.node)).collect();
        self.quiescence.nodes.retain(|node, _| shared.contains(node));
    }

    /// Unloads the machines of peers that have been quiescent for a long time.
    fn drop_idle_machines(&mut self) {
        let Some(drop_after_ms) = self.unload_after_ms() else { return };
        let now_ms = self.now().monotonic_ms;
        let is_long = |since_ms: u64| now_ms.saturating_sub(since_ms) >= drop_after_ms;
        let idle = self.peers.quiescent().filter(|(_, since_ms)| is_long(*since_ms)).map(|(peer, _)| peer);
        // A cluster whose writes are refused only looks idle, and unloading it would admit more of them.
        let is_urgent = self.needs_memory_now();
        let idle = idle.filter(|peer| is_urgent || !self.memory_policy.refuses(*peer));
        // No snapshot would bring the state of a backend with a defect back, and a kept log would be slow to replay.
        let can_unload = |peer: &HostedPeer| {
            *peer.machine_state() == MachineState::Loaded
                && peer.defect.is_none()
                && (is_urgent || !peer.trials.keeps_log())
        };
        let chosen: Vec<_> = idle.filter(|peer| can_unload(&self.peers[peer])).take(MAX_DROPPED_AT_ONCE).collect();

        for incarnation in chosen {
            let peer = self.peers.get_mut(&incarnation).expect("the peer was just found");
            peer.release_log_of_trial();
            if peer.memory.changes_bytes() > MIN_SHARE_BYTES {
                // A restart would replay the changes of all unloaded services at once.
                peer.replica.want_snapshot();
                self.touched.insert(incarnation);
            } else if peer.replica.may_unload_machine() {
                self.machine_changed(incarnation, Transition::Unloaded);
                self.parts.workers.give(incarnation, MachineJob::Unload);
            } else {
                // The replica may take a snapshot first.
                self.touched.insert(incarnation);
            }
        }
    }
}

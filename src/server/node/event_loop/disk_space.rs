//! Keeps track of full disks. `safety::disk_space` defines the rules.

use std::time::Duration;

use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::lifecycle::Transition;
use crate::server::node::timing::ELECTION_TICKS;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::job::MachineJob;
use crate::types::{Incarnation, NodeAddr};
use crate::util::task;

/// Delay before a machine that ran out of disk space tries to start again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A smaller log is not what fills a disk.
const MIN_NAMED_LOG_BYTES: u64 = 1 << 20;

/// Added to the missing space, which is then rounded down to MiB. Files take whole blocks, and the log grows meanwhile.
const MISSING_MARGIN_BYTES: u64 = 2 << 20;

impl EventLoop {
    /// Keeps the measurement current for quiescent peers that lack space, and lets them take their snapshot once it fits.
    pub(super) fn tick_disk_space(&mut self) {
        if !self.quiescence.ticks.is_multiple_of(ELECTION_TICKS) {
            return;
        }
        for (incarnation, peer) in self.peers.running().filter(|(_, peer)| peer.replica.missing_disk_bytes() > 0) {
            self.parts.disk_gauge.report_to(&mut peer.replica, &peer.memory);
            if peer.replica.missing_disk_bytes() == 0 {
                self.touched.insert(*incarnation);
            }
        }
    }

    /// Says how much space a backend lacks for the snapshot that would shorten its log.
    pub(super) fn space_warning(peer: &HostedPeer) -> Option<String> {
        let missing_bytes = peer.replica.missing_disk_bytes();
        let log_bytes = peer.replica.log_bytes();
        (missing_bytes > 0 && log_bytes >= MIN_NAMED_LOG_BYTES).then(|| {
            let missing_bytes = missing_bytes.saturating_add(MISSING_MARGIN_BYTES) >> 20 << 20;
            format!(
                "{} lacks {missing_bytes} bytes ({} MiB) for a snapshot, which would replace {} MiB of log: enlarge the \
                 disk, or delete other files, but none of the node's",
                peer.record.peer,
                missing_bytes >> 20,
                log_bytes >> 20
            )
        })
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

//! Decides when a replica takes a snapshot of its machine.
//!
//! The cost of a backend's snapshot is proportional to the size of its state. A snapshot therefore waits until the log
//! has grown by a percentage (`min_log_percent`) of the last snapshot's size, or of a quarter of the memory if that is more.
//! This bounds the amortized cost per write for any state size, at the price of a longer log to keep and to replay
//! after a restart. It does not wait beyond the moment at which it, and a trial, still fit on the disk.
//!
//! A service's snapshot only commits the changes since the last one, so it does not wait for that percentage. A failed
//! commit is retried after a delay. The changes stay in memory until then; once they reach their limit, entries wait
//! and writes are refused.
//!
//! After a snapshot, the log before it can be discarded, except for the entries needed by followers that are catching
//! up or are being sent an older snapshot (`Raft::log_needed_after`). Otherwise a follower whose transfer takes longer
//! than `max_log_count` entries would need one snapshot after another.

use crate::raft::SnapshotMeta;
use crate::replica::snapshot_schedule::{Due, Snapshots};
use crate::replica::{Job, Replica};
use crate::types::Index;

/// Maximum number of upgrades among the entries that `kept_log_count` retains. Each keeps a component on the disk.
const MAX_KEPT_UPGRADES: usize = 2;

impl Replica {
    /// Reports that the snapshot of a job is durable, and takes `size_bytes`.
    pub fn snapshot_taken(&mut self, meta: SnapshotMeta, size_bytes: u64) {
        let at = meta.position.index;
        if self.snapshots.taken(at, size_bytes) {
            let kept = self.retained_before(at);
            self.raft.snapshot_taken(meta, kept);
        }
    }

    /// The number of entries to retain before a snapshot at `at`.
    fn retained_before(&self, at: Index) -> u64 {
        // A follower that was sent the previous snapshot continues from there. If the log after that were deleted, the
        // follower would need this snapshot, then the next one, and would never catch up.
        let floor = self.snapshots.floor();
        let held_after = self.held_after.filter(|held_after| *held_after >= floor);
        let needed_behind = self.raft.log_needed_after(floor).into_iter().chain(held_after).min().unwrap_or(at);
        let needed = at.0.saturating_sub(needed_behind.0);
        let since_erasure = at.0.saturating_sub(self.snapshots.erased_through.0);

        let mut covered = self.raft.upgrades().iter().rev().filter(|(index, _)| *index <= at);
        let since_old_upgrade = covered.nth(MAX_KEPT_UPGRADES).map_or(u64::MAX, |(index, _)| at.0 - index.0);
        let wanted = self.snapshots.kept_count(&self.settings.base).min(since_erasure).min(since_old_upgrade);
        wanted.max(needed).max(self.kept_for_archive(at))
    }

    /// Reports whether the disk is full. If it is, snapshots replace as much of the log as they can.
    pub fn disk_full_changed(&mut self, is_full: bool) {
        self.snapshots.disk_full_changed(is_full);
        if is_full {
            self.discard_unneeded_log();
        }
    }

    /// Reports the free space on the disk, including what is kept in reserve, and the memory of a backend's instance.
    pub fn set_sizes(&mut self, disk_free_bytes: u64, memory_bytes: u64) {
        self.snapshots.disk_free_bytes = disk_free_bytes;
        self.snapshots.memory_bytes = memory_bytes;
    }

    /// How much space the disk lacks for a backend's next snapshot. Zero while one is being written.
    #[must_use]
    pub fn missing_disk_bytes(&self) -> u64 {
        if self.snapshots.is_writing() { 0 } else { self.snapshots.missing_bytes(self.apply_queue.log_bytes()) }
    }

    /// Discards the entries before the latest snapshot that are no longer retained.
    pub(super) fn discard_unneeded_log(&mut self) {
        let kept = self.retained_before(self.raft.snapshot_index());
        self.raft.discard_covered_log(kept);
    }

    /// Retains the log after `index` across snapshots while a backup copies it; `None` releases it. The log is
    /// discarded anyway if it grows beyond the limit for followers.
    pub fn hold_log_after(&mut self, index: Option<Index>) {
        self.held_after = index;
    }

    /// Reports that the snapshot of a job could not be written. A repair or a service's commit is retried after a
    /// delay, and any other snapshot after `max_log_count` more entries. Both double with each failure.
    pub fn snapshot_failed(&mut self) {
        self.snapshots.failed();
        if self.snapshots.is_awaited() {
            self.snapshots.retry_later(self.raft.snapshot_index());
        }
    }

    /// Reports that the machine had not reached the snapshot's entry, because a batch ended early.
    pub fn snapshot_declined(&mut self) {
        self.snapshots.missed(self.raft.snapshot_index());
        self.snapshots.writing = None;
    }

    /// Reports whether the changes of a service take so much memory that entries must wait for a commit. The driver
    /// calls this before it reports the entries that caused the change.
    pub fn changes_full(&mut self, is_full: bool) {
        self.snapshots.are_changes_full = is_full;
        self.snapshots.is_wanted_soon |= is_full && self.snapshots.writing.is_none();
    }

    /// Whether the machine of a service might be writing to its disk, for a commit or a migration.
    #[must_use]
    pub fn may_write_state(&self) -> bool {
        self.snapshots.is_incremental && (self.snapshots.is_writing() || self.apply_queue.first().is_some())
    }

    /// Reports whether a commit or a migration is waiting for disk space. Returns whether that has changed.
    pub fn set_lacks_space(&mut self, lacks_space: bool) -> bool {
        std::mem::replace(&mut self.snapshots.lacks_space, lacks_space) != lacks_space
    }

    /// Whether the machine is waiting for disk space, or has stopped applying entries because its commits fail. Writes
    /// should be refused while it is stalled.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        let Snapshots { are_changes_full, failures, lacks_space, .. } = self.snapshots;
        lacks_space || are_changes_full && failures > 0
    }

    /// Requests a snapshot of the entries applied so far, even if the log has not grown much. It follows the one in
    /// progress unless that covers them, or a pause if the last one has failed.
    pub fn want_snapshot(&mut self) {
        if self.snapshots.failures == 0 || self.snapshots.is_writing() {
            // The outcome of a retried entry is held back, so the machine can be one entry ahead.
            let reached = if self.apply_control.has_no_retry() { self.applied } else { self.applied.next() };
            self.snapshots.want_through(reached);
        } else {
            self.snapshots.retry_later(self.raft.snapshot_index());
        }
    }

    /// Requests a snapshot even if the last one has failed. The caller must pause between two requests.
    pub fn insist_on_snapshot(&mut self) {
        self.snapshots.is_wanted_soon = true;
    }

    /// Requests a snapshot of the running machine, because the latest one and the log do not rebuild it.
    pub fn want_live_snapshot(&mut self) {
        // A repeated request must not reset the backoff.
        if !self.snapshots.is_live_wanted {
            self.snapshots.failures = 0;
        }
        self.snapshots.is_live_wanted = true;

        if !self.snapshots.is_writing() {
            // An attempt at the same entry might have failed.
            self.snapshots.latest_index = self.raft.snapshot_index();
        }
    }

    /// Reports whether the backend's snapshots lose state that the log still has. If so, only a full disk, the limit of
    /// the log, or a request for the running machine's state causes a snapshot.
    pub fn keep_log(&mut self, keeps_log: bool) {
        self.snapshots.keeps_log = keeps_log;
    }

    /// Returns the snapshot job, if any, that is due after the jobs scheduled so far.
    pub(super) fn snapshot_due(&mut self) -> Option<Job> {
        let (position, time_ms) = self.apply_queue.position();
        // A service's batch can end early.
        let is_uncertain = self.snapshots.is_incremental && !self.apply_queue.is_idle();
        let may_be_wrong = self.quarantine().is_some() || self.unconfirmed_record().is_some();
        if is_uncertain || may_be_wrong || !self.apply_control.has_no_retry() {
            return None;
        }

        let log_bytes = self.apply_queue.log_bytes();
        let due = self.snapshots.due(position.index, log_bytes, &self.settings.base)?;
        assert!(position.index <= self.raft.commit(), "a snapshot covers only committed entries");
        self.snapshots.begin(position.index, log_bytes);

        let configuration = self.raft.configuration_at(position.index);
        let meta = SnapshotMeta { position, time_ms, configuration };
        Some(match due {
            Due::Log => Job::Snapshot(meta),
            Due::Wanted => Job::SnapshotAsIs(meta),
        })
    }
}

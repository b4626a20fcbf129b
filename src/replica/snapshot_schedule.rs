//! Computes when the next snapshot is due, and how much log to retain before it. `snapshots` explains the policy.

use std::collections::VecDeque;

use crate::raft::SnapshotMeta;
use crate::settings::Settings;
use crate::types::Index;

/// The snapshots of a replica's machine, and how much the log has grown since.
pub(super) struct Snapshots {
    /// The last entry of the latest snapshot, durable or being written.
    pub(super) latest_index: Index,
    /// Set if a replica in quarantine needs a snapshot that is later than this entry.
    pub(super) wanted_after: Option<Index>,
    /// Set if a snapshot is due regardless of the log's size: either the machine is about to be unloaded and needs a
    /// recent snapshot to restore quickly, or many changes have accumulated.
    pub(super) is_wanted_soon: bool,
    /// Set if the latest snapshot is useless, so that the running machine must write the next one.
    pub(super) is_live_wanted: bool,
    /// Set if snapshots lose state, so that none is taken while there is room for the log.
    pub(super) keeps_log: bool,
    /// Whether snapshots hold the instance, so that they lose nothing that the cluster serves.
    pub(super) are_exact: bool,
    /// The entry of the latest erasure. The log up to it is kept only while something needs it.
    pub(super) erased_through: Index,
    /// Whether snapshots are incremental commits, as a service's are, rather than copies of the whole state.
    pub(super) is_incremental: bool,
    /// Whether the disk is full, in which case snapshots compact as much of the log as they can.
    is_disk_full: bool,
    /// How much more the disk can take before it is full.
    pub(super) disk_room_bytes: u64,
    /// Its free space, now and when the most recent snapshot was started.
    pub(super) disk_free_bytes: u64,
    started_free_bytes: u64,
    /// The memory of a backend's instance, or zero.
    pub(super) memory_bytes: u64,
    /// The size of the latest durable snapshot; `None` while the machine is being restored from one.
    size_bytes: Option<u64>,
    /// The log size before the latest durable snapshot, as counted by
    /// [`ApplyQueue::log_bytes`](super::apply_queue::ApplyQueue::log_bytes).
    log_bytes: u64,
    /// The average size of the entries before that snapshot.
    entry_bytes: u64,
    /// The log size before the most recently started snapshot.
    started_bytes: u64,
    /// How many snapshots have failed since the last success.
    pub(super) failures: u32,
    /// The rest of the pause after a failure. It is counted in ticks, since a quiescent replica does not know the time.
    retry_in_ms: Option<u64>,
    /// Whether the changes of a service take so much memory that entries must wait for a commit.
    pub(super) are_changes_full: bool,
    /// Whether a commit or a migration ran out of disk space and is waiting.
    pub(super) lacks_space: bool,
    pub(super) writing: Option<Writing>,
    marks: Marks,
}

/// The log size before selected snapshots, oldest first. It determines how much log can be retained for followers.
struct Marks(VecDeque<(Index, u64)>);

/// Why a snapshot is due.
pub(super) enum Due {
    /// The log has grown enough.
    Log,
    /// The state of the running machine is needed, which a replay might not reach.
    Wanted,
}

/// A snapshot that is being written.
pub(super) struct Writing {
    /// Its last entry.
    at: Index,
    /// The log size before the snapshot.
    log_bytes: u64,
    /// Whether the state that it captures has since been replaced.
    is_stale: bool,
    /// Whether it was due regardless of the log's size.
    was_wanted_soon: bool,
    /// Whether it must also meet a request that arrived after it was scheduled.
    has_late_request: bool,
}

impl Snapshots {
    /// After this much log a snapshot is due whatever its size, because the log takes disk space and must be read when
    /// the machine is restored.
    pub(super) const MAX_LOG_BYTES: u64 = 1 << 30;

    /// After this much log a snapshot need not wait for `max_log_count` entries, which may be large.
    pub(super) const FEW_ENTRIES_BYTES: u64 = 64 << 20;

    /// Maximum size of the log that is retained before a snapshot for followers that are catching up or receiving an
    /// older snapshot. A follower that needs more gets another snapshot.
    pub(super) const MAX_HELD_LOG_BYTES: u64 = 1 << 30;

    /// On a full disk, a snapshot is due if the log that it replaces is at least as large as both the snapshot and this
    /// size.
    pub(super) const WORTHWHILE_BYTES: u64 = 1 << 20;

    /// On a disk that is nearly too full for it, a snapshot is due once the log has its size divided by this. That
    /// bounds its cost per write.
    const EARLY_DIVISOR: u64 = 4;

    /// The cost of a snapshot grows with the backend's memory, however well that compresses. So a snapshot counts as at
    /// least that memory divided by `MAX_COMPRESSION`. The first `CHEAP_MEMORY_BYTES` are mostly the stack and static data.
    const MAX_COMPRESSION: u64 = 4;
    const CHEAP_MEMORY_BYTES: u64 = 8 << 20;

    /// A trial spools up to four states, each about as large as the backend's memory, and leaves some room.
    const TRIAL_PERCENT: u64 = 450;

    /// Approximate maximum size of the entries retained before a snapshot, regardless of `kept_log_count`. Large
    /// entries could otherwise keep a small disk full.
    pub(super) const MAX_KEPT_BYTES: u64 = 64 << 20;

    /// This much log is kept for an archive even on a full disk. It is enough for what a working one lags behind.
    const MIN_UNARCHIVED_BYTES: u64 = 4 << 20;

    /// Replaying this much log takes no longer than restoring a snapshot.
    pub(super) const NEAR_ENTRIES: u64 = 100;
    pub(super) const NEAR_BYTES: u64 = 64 << 10;

    /// Maximum number of times that the backoff after failures doubles.
    pub(super) const MAX_DOUBLINGS: u32 = 6;
    /// The initial delay before a service's failed commit is retried. It doubles with each further failure.
    const COMMIT_RETRY_MS: u64 = 100;
    /// The same for a backend, each of whose attempts costs as much as its whole state.
    const BACKEND_RETRY_MS: u64 = 500;

    /// Creates the state for a machine that will be restored from `latest`, or starts empty.
    pub(super) fn new(latest: Option<&SnapshotMeta>) -> Self {
        Self {
            latest_index: latest.map_or(Index::ZERO, |meta| meta.position.index),
            wanted_after: None,
            is_wanted_soon: false,
            is_live_wanted: false,
            keeps_log: false,
            are_exact: false,
            erased_through: Index::ZERO,
            is_incremental: false,
            is_disk_full: false,
            disk_room_bytes: u64::MAX,
            disk_free_bytes: u64::MAX,
            started_free_bytes: u64::MAX,
            memory_bytes: 0,
            size_bytes: latest.is_none().then_some(0),
            log_bytes: 0,
            entry_bytes: 0,
            started_bytes: 0,
            failures: 0,
            retry_in_ms: None,
            are_changes_full: false,
            lacks_space: false,
            writing: None,
            marks: Marks::new(latest.map_or(Index::ZERO, |meta| meta.position.index)),
        }
    }

    /// Prepares for the machine to be restored from another replica's snapshot.
    pub(super) fn install(&mut self, meta: &SnapshotMeta) {
        self.latest_index = meta.position.index;
        self.size_bytes = None;
        self.is_live_wanted = false;
        self.failures = 0;
        self.retry_in_ms = None;
        self.log_bytes = 0;
        self.started_bytes = 0;
        self.marks = Marks::new(self.latest_index);
        if let Some(writing) = &mut self.writing {
            writing.log_bytes = 0;
        }
    }

    /// Records the size of the snapshot that the machine was restored from.
    pub(super) fn restored(&mut self, size_bytes: u64) {
        self.size_bytes = Some(size_bytes);
    }

    /// The size of the latest durable snapshot; `None` while the machine is being restored from one.
    pub(super) fn size_bytes(&self) -> Option<u64> {
        self.size_bytes
    }

    /// The log size before the latest durable snapshot.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// Marks the snapshot in progress as stale, because the state that it captures is being replaced.
    pub(super) fn invalidate(&mut self) {
        if let Some(writing) = &mut self.writing {
            writing.is_stale = true;
        }
    }

    /// Whether to write a snapshot of the state after entry `at`, and why. `log_bytes` is the log size before it.
    pub(super) fn due(&self, at: Index, log_bytes: u64, settings: &Settings) -> Option<Due> {
        if self.writing.is_some() || self.will_retry() {
            return None;
        }

        let since_last = at.0 - self.latest_index.0;
        let is_wanted = self.is_live_wanted || self.wanted_after.is_some_and(|after| at > after);
        if is_wanted && since_last > 0 {
            return Some(Due::Wanted);
        }
        if self.keeps_log {
            let is_too_long = log_bytes.saturating_sub(self.log_bytes)
                >= Self::MAX_LOG_BYTES << self.failures.min(Self::MAX_DOUBLINGS);
            return (since_last > 0 && (is_too_long || self.would_free_space(log_bytes))).then_some(Due::Wanted);
        }
        if (self.is_wanted_soon || self.would_free_space(log_bytes)) && since_last > 0 {
            return Some(Due::Log);
        }

        // A machine that was rewound can be behind the most recently started snapshot.
        let is_much = log_bytes.saturating_sub(self.started_bytes) >= Self::FEW_ENTRIES_BYTES << self.doublings();
        let is_many = at >= self.next_at(settings);
        ((is_many || is_much) && self.has_log_for_another(log_bytes, settings)).then_some(Due::Log)
    }

    /// The entry after which a snapshot is due by the number of entries.
    pub(super) fn next_at(&self, settings: &Settings) -> Index {
        let entries = settings.max_log_count.saturating_mul(1 << self.doublings());
        Index(self.latest_index.0.saturating_add(entries))
    }

    fn doublings(&self) -> u32 {
        self.failures.saturating_sub(1).min(Self::MAX_DOUBLINGS)
    }

    /// Whether a replica in quarantine needs a snapshot.
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted_after.is_some()
    }

    /// Whether a snapshot is being written.
    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Whether the state after entry `at`, with this log size before it, can be restored quickly from the latest
    /// snapshot.
    pub(super) fn is_near(&self, at: Index, log_bytes: u64) -> bool {
        let is_there = self.failures == 0 && self.size_bytes.is_some();
        let entries = at.0.saturating_sub(self.latest_index.0);
        is_there && entries <= Self::NEAR_ENTRIES && log_bytes.saturating_sub(self.log_bytes) <= Self::NEAR_BYTES
    }

    /// Requests a snapshot soon, unless the last attempt failed.
    pub(super) fn want(&mut self) {
        self.is_wanted_soon |= self.failures == 0;
    }

    /// Requests a snapshot that covers an entry. The one in progress will do if it does, and succeeds.
    pub(super) fn want_through(&mut self, index: Index) {
        match &mut self.writing {
            Some(writing) if writing.at >= index => writing.has_late_request = true,
            _ => self.is_wanted_soon = true,
        }
    }

    /// Treats snapshots as incremental commits from now on.
    pub(super) fn set_incremental(&mut self) {
        self.is_incremental = true;
    }

    pub(super) fn is_service(&self) -> bool {
        self.is_incremental
    }

    /// Whether entries must wait for a commit.
    pub(super) fn holds_entries(&self) -> bool {
        self.are_changes_full
    }

    /// Whether a failed snapshot waits for its retry.
    pub(super) fn will_retry(&self) -> bool {
        self.retry_in_ms.is_some()
    }

    /// Whether the next snapshot is needed even if the log never grows.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_incremental || self.is_wanted() || self.is_live_wanted || self.is_wanted_soon
    }

    /// Schedules another attempt after a failure. `durable` is the entry of the latest durable snapshot.
    pub(super) fn retry_later(&mut self, durable: Index) {
        debug_assert!(self.failures > 0 && !self.is_writing(), "the last attempt has failed");
        let first_ms = if self.is_incremental { Self::COMMIT_RETRY_MS } else { Self::BACKEND_RETRY_MS };
        self.retry_in_ms.get_or_insert(first_ms << self.doublings());
        self.latest_index = durable;
    }

    /// Records that the machine does not reach the snapshot in progress. A request for that remains in effect.
    pub(super) fn missed(&mut self, durable: Index) {
        self.is_wanted_soon |= self.writing.as_ref().is_some_and(|it| it.was_wanted_soon || it.has_late_request);
        self.latest_index = durable;
    }

    pub(super) fn tick(&mut self, tick_ms: u64) {
        let Some(left_ms) = self.retry_in_ms.take() else { return };
        if left_ms > tick_ms {
            self.retry_in_ms = Some(left_ms - tick_ms);
        } else {
            self.is_wanted_soon = true;
        }
    }

    /// Whether the log must be shortened for lack of disk space: the disk is full and a snapshot would replace more than it
    /// takes, or this is about the last moment at which a snapshot or a trial fits.
    fn would_free_space(&self, log_bytes: u64) -> bool {
        let Some(size_bytes) = self.size_bytes else { return false };
        let since_last_bytes = log_bytes.saturating_sub(self.log_bytes);
        if self.is_disk_full && self.failures == 0 && since_last_bytes >= size_bytes.max(Self::WORTHWHILE_BYTES) {
            return true;
        }

        // The state can have grown by all that the log holds.
        let crowds_snapshot = self.lacks_room_with(since_last_bytes) && (self.are_exact || !self.keeps_log);
        let crowds_trial = self.lacks_room_for_trial() && since_last_bytes >= self.memory_bytes / Self::EARLY_DIVISOR;
        let is_urgent = crowds_snapshot || crowds_trial && !self.keeps_log;
        let may_retry = self.failures == 0
            || self.has_lacked_space(since_last_bytes)
            || log_bytes.saturating_sub(self.started_bytes) >= self.step_bytes() << self.doublings();
        is_urgent && may_retry && since_last_bytes >= self.step_bytes() && self.missing_bytes(log_bytes) == 0
    }

    /// How much more free space a backend's next snapshot needs at least. An attempt without it would fill the disk.
    pub(super) fn missing_bytes(&self, log_bytes: u64) -> u64 {
        let mut needed_bytes = self.size_bytes.filter(|_| !self.is_incremental).unwrap_or(0);
        if self.has_lacked_space(log_bytes.saturating_sub(self.log_bytes)) && self.started_free_bytes >= needed_bytes {
            needed_bytes = self.started_free_bytes.saturating_add(self.step_bytes());
        }
        needed_bytes.saturating_sub(self.disk_free_bytes)
    }

    /// Whether the last attempt has failed, and probably for lack of space.
    fn has_lacked_space(&self, since_last_bytes: u64) -> bool {
        let max_size_bytes = self.size_bytes.unwrap_or(0).saturating_add(since_last_bytes);
        self.failures > 0 && !self.is_incremental && self.started_free_bytes < max_size_bytes
    }

    /// The least log that an early snapshot replaces.
    fn step_bytes(&self) -> u64 {
        (self.size_bytes.unwrap_or(0) / Self::EARLY_DIVISOR).clamp(Self::WORTHWHILE_BYTES, Self::MAX_LOG_BYTES)
    }

    fn lacks_room_for_trial(&self) -> bool {
        !self.is_incremental && self.disk_room_bytes < self.memory_bytes / 100 * Self::TRIAL_PERCENT
    }

    /// Whether a backend's disk would be full with another snapshot like the last, and `added_bytes` more.
    fn lacks_room_with(&self, added_bytes: u64) -> bool {
        !self.is_incremental && self.disk_room_bytes < self.size_bytes.unwrap_or(0).saturating_add(added_bytes)
    }

    fn has_log_for_another(&self, log_bytes: u64, settings: &Settings) -> bool {
        let Some(size_bytes) = self.size_bytes else { return false };
        if self.is_incremental {
            return true;
        }
        let cost_bytes =
            size_bytes.max(self.memory_bytes.saturating_sub(Self::CHEAP_MEMORY_BYTES) / Self::MAX_COMPRESSION);
        let share_bytes = u128::from(cost_bytes) * u128::from(settings.min_log_percent) / 100;
        u128::from(log_bytes - self.log_bytes) >= share_bytes.min(Self::MAX_LOG_BYTES.into())
    }

    /// Records the start of a snapshot of the state after entry `at`.
    pub(super) fn begin(&mut self, at: Index, log_bytes: u64) {
        assert!(self.writing.is_none(), "one snapshot is written at a time");
        self.latest_index = at;
        self.started_bytes = log_bytes;
        self.started_free_bytes = self.disk_free_bytes;
        let was_wanted_soon = std::mem::take(&mut self.is_wanted_soon);
        self.writing = Some(Writing { at, log_bytes, is_stale: false, was_wanted_soon, has_late_request: false });
    }

    /// Records that the snapshot in progress is durable. Returns whether it is still valid.
    pub(super) fn taken(&mut self, at: Index, size_bytes: u64) -> bool {
        let Some(Writing { log_bytes, is_stale, has_late_request, .. }) = self.writing.take() else { return false };
        // Another replica's snapshot might have arrived in the meantime.
        if self.latest_index == at && !is_stale {
            self.size_bytes = Some(size_bytes);
            self.is_live_wanted = false;
            self.log_bytes = log_bytes;
            self.failures = 0;
            self.entry_bytes = self.marks.entry_bytes(at, log_bytes);
            self.marks.add(at, log_bytes);
        } else {
            self.is_wanted_soon |= has_late_request;
        }
        !is_stale
    }

    pub(super) fn disk_full_changed(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    /// The number of entries to retain before the latest durable snapshot, for slightly lagging followers.
    pub(super) fn kept_count(&self, settings: &Settings) -> u64 {
        if self.is_disk_full || self.lacks_room_with(Self::MAX_KEPT_BYTES) || self.lacks_room_for_trial() {
            return 0;
        }
        settings.kept_log_count.min(Self::MAX_KEPT_BYTES / self.entry_bytes.max(1))
    }

    /// How many of the entries up to `at` may be kept for the cluster's archive. Between two marks, and before the
    /// first, their size is estimated.
    pub(super) fn max_unarchived_count(&self, at: Index) -> u64 {
        let room_bytes = if self.is_disk_full { 0 } else { self.disk_room_bytes };
        let max_bytes = room_bytes.clamp(Self::MIN_UNARCHIVED_BYTES, Self::MAX_HELD_LOG_BYTES);

        // All entries after the oldest mark within the limit fit.
        let Marks(marks) = &self.marks;
        let from_bytes = self.log_bytes.saturating_sub(max_bytes);
        let position = marks.partition_point(|(_, bytes)| *bytes < from_bytes);
        let (mark, mark_bytes) = marks.get(position).copied().unwrap_or((at, self.log_bytes));

        // The rest of the limit goes to the entries before that mark, at their average size.
        let entry_bytes = match position.checked_sub(1).map(|earlier| marks[earlier]) {
            Some((index, bytes)) => (mark_bytes - bytes) / mark.0.saturating_sub(index.0).max(1),
            // Nothing is known about the entries from before a restart, so a full disk cannot afford them.
            None if mark_bytes == 0 && max_bytes > Self::MIN_UNARCHIVED_BYTES => self.entry_bytes,
            None => u64::MAX,
        };
        let spare_bytes = max_bytes - self.log_bytes.saturating_sub(mark_bytes);
        at.0.saturating_sub(mark.0).saturating_add(spare_bytes / entry_bytes.max(1))
    }

    /// Entries after this one may be kept for followers.
    pub(super) fn floor(&self) -> Index {
        self.marks.floor()
    }

    /// Records a failed snapshot. The log has already grown by the required percentage, so the next attempt waits for
    /// another snapshot interval, which doubles with each further failure. Otherwise a backend that cannot write its
    /// state would keep a CPU busy.
    pub(super) fn failed(&mut self) {
        let writing = self.writing.take();
        self.is_wanted_soon |= writing.is_some_and(|writing| writing.has_late_request);
        self.failures = self.failures.saturating_add(1);
    }
}

impl Marks {
    /// Marks are at least this far apart, so that there are few.
    const STEP_BYTES: u64 = Snapshots::MAX_HELD_LOG_BYTES / 64;

    /// Starts counting the log size at entry `at`.
    fn new(at: Index) -> Self {
        Self(VecDeque::from([(at, 0)]))
    }

    /// Adds a snapshot with this log size before it, and removes marks that are too far back.
    fn add(&mut self, at: Index, log_bytes: u64) {
        let is_near = |mark: &(Index, u64)| log_bytes.saturating_sub(mark.1) <= Snapshots::MAX_HELD_LOG_BYTES;
        while self.0.pop_front_if(|mark| !is_near(mark)).is_some() {}
        if self.0.back().is_none_or(|(_, last_bytes)| log_bytes.saturating_sub(*last_bytes) >= Self::STEP_BYTES) {
            self.0.push_back((at, log_bytes));
        }
    }

    /// The average size of the entries since the last mark.
    fn entry_bytes(&self, at: Index, log_bytes: u64) -> u64 {
        let (since, since_bytes) = self.0.back().copied().unwrap_or_default();
        log_bytes.saturating_sub(since_bytes) / at.0.saturating_sub(since.0).max(1)
    }

    fn floor(&self) -> Index {
        self.0.front().map_or(Index::ZERO, |(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_kept_for_followers_up_to_a_bound() {
        let mut marks = Marks::new(Index(7));
        let step = Marks::STEP_BYTES;
        for count in 1..=64 {
            marks.add(Index(7 + 2 * count - 1), count * step - step / 2);
            marks.add(Index(7 + 2 * count), count * step);
        }
        assert_eq!(marks.floor(), Index(7), "just within the bound");
        marks.add(Index(200), 65 * step);
        assert_eq!(marks.floor(), Index(9));
        assert!(marks.0.len() <= 65, "{}", marks.0.len());
        marks.add(Index(300), 1000 * step);
        assert_eq!(marks.floor(), Index(300), "all before is too far back");
    }

    #[test]
    fn the_log_is_kept_for_an_archive_up_to_the_same_bound_and_the_room_on_the_disk() {
        let mut snapshots = Snapshots::new(None);
        let mut kept_at = |at: u64| {
            snapshots.begin(Index(at), at << 20);
            snapshots.taken(Index(at), 0);
            snapshots.max_unarchived_count(Index(at)) << 20
        };
        for at in (1..50).map(|count| count * 64) {
            assert_eq!(kept_at(at), Snapshots::MAX_HELD_LOG_BYTES, "entries have 1 MiB");
        }
        let kept = [(300, false), (30, false), (0, false), (300, true)].map(|(room, is_full)| {
            snapshots.disk_room_bytes = room << 20;
            snapshots.is_disk_full = is_full;
            snapshots.max_unarchived_count(Index(49 * 64))
        });
        assert_eq!(kept, [300, 30, 4, 4]);
    }

    #[test]
    fn large_entries_do_not_displace_the_small_ones_before_them() {
        let mut snapshots = Snapshots::new(None);
        for (at, log_bytes) in [(40_000, 20 << 20), (40_200, 220 << 20)] {
            snapshots.begin(Index(at), log_bytes);
            snapshots.taken(Index(at), 0);
        }
        assert!(snapshots.max_unarchived_count(Index(40_200)) >= 40_200);
    }

    #[test]
    fn small_entries_do_not_hide_the_large_ones_before_them() {
        let mut snapshots = Snapshots::new(None);
        for (at, log_bytes) in [(1_000, 1_000 << 20), (1_010, (1_000 << 20) + 1_000)] {
            snapshots.begin(Index(at), log_bytes);
            snapshots.taken(Index(at), 0);
        }
        snapshots.is_disk_full = true;
        assert_eq!(snapshots.max_unarchived_count(Index(1_010)), 13);
    }

    #[test]
    fn few_large_entries_stay_behind_a_snapshot() {
        let settings = Settings { kept_log_count: 1_000, ..Settings::default() };
        let kept_of = |entry_bytes: u64| {
            let mut snapshots = Snapshots::new(None);
            for at in [500, 1_000] {
                snapshots.begin(Index(at), at * entry_bytes);
                assert!(snapshots.taken(Index(at), 0));
            }
            snapshots.kept_count(&settings)
        };
        assert_eq!(kept_of(0), 1_000);
        assert_eq!(kept_of(100), 1_000);
        assert_eq!(kept_of(1 << 20), 64);
        assert_eq!(kept_of(1 << 30), 0);
    }

    #[test]
    fn a_full_disk_keeps_only_the_log_that_a_snapshot_would_not_replace() {
        let mut snapshots = Snapshots::new(None);
        let settings = Settings::default();
        snapshots.begin(Index(10), 100);
        assert!(snapshots.taken(Index(10), 2 * Snapshots::WORTHWHILE_BYTES));
        let is_due = |snapshots: &Snapshots, log_bytes| snapshots.due(Index(11), log_bytes, &settings).is_some();
        let enough = 100 + 2 * Snapshots::WORTHWHILE_BYTES;
        assert!(!is_due(&snapshots, enough));
        assert_ne!(snapshots.kept_count(&settings), 0);
        snapshots.disk_full_changed(true);
        assert!(!is_due(&snapshots, enough - 1));
        assert!(is_due(&snapshots, enough));
        assert_eq!(snapshots.kept_count(&settings), 0);
        snapshots.begin(Index(11), enough);
        snapshots.failed();
        assert!(!is_due(&snapshots, 2 * enough), "there may be no room for one");
    }

    #[test]
    fn a_snapshot_is_taken_while_it_still_fits() {
        let mut snapshots = of_88_mib();
        assert!(!is_due_with(&mut snapshots, 30, 182), "it would fit even if the state had grown by the whole log");
        assert!(!is_due_with(&mut snapshots, 21, 100), "it would replace too little");
        assert!(!is_due_with(&mut snapshots, 30, 87), "it would fill the disk");
        assert_eq!(snapshots.missing_bytes(30 << 20), 1 << 20);
        assert!(is_due_with(&mut snapshots, 30, 181));
        assert_eq!(snapshots.kept_count(&Settings::default()), 0);

        snapshots.keeps_log = true;
        assert!(!is_due_with(&mut snapshots, 30, 181), "it would lose state");
    }

    #[test]
    fn an_early_snapshot_that_has_failed_waits_for_more_space_or_more_log() {
        let failed_with = |free_mib| {
            let mut snapshots = of_88_mib();
            assert!(is_due_with(&mut snapshots, 30, free_mib));
            snapshots.begin(Index(11), 30 << 20);
            snapshots.failed();
            snapshots
        };
        assert_eq!([121, 122].map(|free_mib| is_due_with(&mut failed_with(100), 60, free_mib)), [false, true]);
        assert_eq!([51, 52].map(|log_mib| is_due_with(&mut failed_with(180), log_mib, 170)), [false, true]);
    }

    #[test]
    fn the_log_leaves_room_for_a_trial() {
        let mut snapshots = of_88_mib();
        snapshots.memory_bytes = 200 << 20;
        assert!(!is_due_with(&mut snapshots, 50, 964) && !is_due_with(&mut snapshots, 49, 963));
        assert!(is_due_with(&mut snapshots, 50, 963));
    }

    #[test]
    fn a_snapshot_that_compresses_well_counts_as_a_quarter_of_the_memory() {
        let mut snapshots = of_88_mib();
        let settings = Settings { min_log_percent: 100, ..Settings::default() };
        for (memory_mib, due_mib) in [(0, 88), (360, 88), (808, 200)] {
            snapshots.memory_bytes = memory_mib << 20;
            let are_due = [due_mib - 1, due_mib].map(|log_mib| snapshots.has_log_for_another(log_mib << 20, &settings));
            assert_eq!(are_due, [false, true], "{memory_mib} MiB of memory");
        }
    }

    fn of_88_mib() -> Snapshots {
        let mut snapshots = Snapshots::new(None);
        snapshots.begin(Index(10), 0);
        assert!(snapshots.taken(Index(10), 88 << 20));
        snapshots
    }

    /// The disk counts as full below 64 MiB.
    fn is_due_with(snapshots: &mut Snapshots, log_mib: u64, free_mib: u64) -> bool {
        snapshots.disk_free_bytes = free_mib << 20;
        snapshots.disk_room_bytes = (free_mib - 64) << 20;
        snapshots.due(Index(20), log_mib << 20, &Settings::default()).is_some()
    }

    #[test]
    fn the_log_is_bounded_for_snapshots_of_any_size() {
        let settings = Settings { max_log_count: 1, ..Settings::default() };
        let mut snapshots = Snapshots::new(None);
        snapshots.begin(Index(1), 100);
        assert!(snapshots.taken(Index(1), u64::MAX));
        let is_due = |log_bytes| snapshots.due(Index(2), 100 + log_bytes, &settings).is_some();
        assert!(!is_due(Snapshots::MAX_LOG_BYTES - 1));
        assert!(is_due(Snapshots::MAX_LOG_BYTES));
    }

    #[test]
    fn commits_do_not_wait_for_a_share_of_the_state() {
        let settings = Settings { max_log_count: 10, ..Settings::default() };
        let mut snapshots = Snapshots::new(None);
        snapshots.begin(Index(1), 100);
        assert!(snapshots.taken(Index(1), 1 << 40));
        assert!(snapshots.due(Index(11), 200, &settings).is_none());
        snapshots.set_incremental();
        assert!(snapshots.due(Index(11), 200, &settings).is_some());
        assert!(snapshots.due(Index(10), 200, &settings).is_none());
        snapshots.want();
        assert!(snapshots.due(Index(2), 101, &settings).is_some(), "much has changed");
    }

    #[test]
    fn a_few_large_entries_make_a_snapshot_due() {
        let mut snapshots = Snapshots::new(None);
        let settings = Settings::default();
        let is_due = |snapshots: &Snapshots, at, log_bytes| snapshots.due(Index(at), log_bytes, &settings).is_some();
        let much = Snapshots::FEW_ENTRIES_BYTES;
        assert!(!is_due(&snapshots, 9, much - 1));
        assert!(is_due(&snapshots, 9, much));
        // The first failure does not change the threshold.
        snapshots.begin(Index(9), much);
        snapshots.failed();
        assert!(!is_due(&snapshots, 18, 2 * much - 1));
        assert!(is_due(&snapshots, 18, 2 * much));
        snapshots.begin(Index(18), 2 * much);
        snapshots.failed();
        assert!(!is_due(&snapshots, 36, 4 * much - 1), "and then after twice as many");
        assert!(is_due(&snapshots, 36, 4 * much));
        assert!(!is_due(&snapshots, 36, much), "the machine was rewound");
    }

    #[test]
    fn repeated_failures_double_the_wait() {
        let settings = Settings { max_log_count: 10, min_log_percent: 0, ..Settings::default() };
        let mut snapshots = Snapshots::new(None);
        let mut waits = Vec::new();
        let mut at = 0;
        let mut wait = |snapshots: &mut Snapshots| {
            let before = at;
            at = (at..).find(|at| snapshots.due(Index(*at), 0, &settings).is_some()).expect("due one day");
            snapshots.begin(Index(at), 0);
            at - before
        };
        for _ in 0..=Snapshots::MAX_DOUBLINGS + 2 {
            waits.push(wait(&mut snapshots));
            snapshots.failed();
        }
        assert_eq!(waits, [10, 10, 20, 40, 80, 160, 320, 640, 640]);
        assert_eq!(wait(&mut snapshots), 640);
        assert!(snapshots.taken(snapshots.latest_index, 0));
        assert_eq!(wait(&mut snapshots), 10, "it works again");
    }
}

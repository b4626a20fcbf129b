//! Computes when the next snapshot is due. `snapshots` explains the policy.

mod disk_space;
mod retention;

use self::retention::Marks;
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

    /// The cost of a snapshot grows with the backend's memory, however well that compresses. So a snapshot counts as at
    /// least that memory divided by `MAX_COMPRESSION`. The first `CHEAP_MEMORY_BYTES` are mostly the stack and static data.
    const MAX_COMPRESSION: u64 = 4;
    const CHEAP_MEMORY_BYTES: u64 = 8 << 20;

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

    /// Records a failed snapshot. The log has already grown by the required percentage, so the next attempt waits for
    /// another snapshot interval, which doubles with each further failure. Otherwise a backend that cannot write its
    /// state would keep a CPU busy.
    pub(super) fn failed(&mut self) {
        let writing = self.writing.take();
        self.is_wanted_soon |= writing.is_some_and(|writing| writing.has_late_request);
        self.failures = self.failures.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    pub(super) fn of_88_mib() -> Snapshots {
        let mut snapshots = Snapshots::new(None);
        snapshots.begin(Index(10), 0);
        assert!(snapshots.taken(Index(10), 88 << 20));
        snapshots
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

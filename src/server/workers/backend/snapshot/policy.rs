//! Decides when a backend needs a snapshot regardless of the size of its log.

use std::time::Duration;

use crate::machine::MemoryUse;
use crate::server::memory::policy::SMALL_BACKEND_BYTES;
use crate::server::workers::backend::snapshot::task::WrittenSnapshot;
use crate::types::Index;

/// A snapshot is due once a replay would take this much CPU time, and this many times as long as the last snapshot.
pub(crate) const MAX_REPLAY_TIME: Duration = Duration::from_secs(5);
const REPLAY_PER_SNAPSHOT_TIME: u32 = 3;

/// A snapshot that is not exact also shows how much memory writing the state takes. From this share of the budget, one is therefore due
/// whenever the backend has grown by half.
const MEASURED_BUDGET_DIVISOR: u64 = 4;

/// What a host knows about the snapshots of its current state.
#[derive(Default)]
pub(crate) struct SnapshotPolicy {
    /// The CPU time of the entries since the last snapshot began.
    replay_time: Duration,
    /// That of the entries before, until a snapshot covers them.
    uncovered_time: Duration,
    /// Whether one of those entries has moved the state to a new instance.
    is_handed_over: bool,
    /// Whether the replica has been asked for the next snapshot.
    is_requested: bool,
    cost: Option<Cost>,
    /// The memory of the main machine when the last snapshot began.
    pub(crate) main_bytes: u64,
    /// The entry of the last snapshot that one from another node has overtaken.
    pub(crate) overtaken_at: Option<Index>,
    /// Whether the last snapshot in the background ran out of memory.
    pub(crate) has_copy_failed: bool,
}

/// What the last successful snapshot took.
#[derive(Clone, Copy)]
struct Cost {
    cpu_time: Duration,
    main_bytes: u64,
    writer_bytes: u64,
}

impl SnapshotPolicy {
    pub(crate) fn applied(&mut self, took: Duration) {
        self.replay_time += took;
    }

    /// An entry has moved the state to a new instance, or tried to.
    pub(crate) fn handed_over(&mut self) {
        self.is_handed_over = true;
        self.is_requested = false;
    }

    /// Whether to ask the replica for a snapshot now. `memory` is that of the main machine.
    pub(crate) fn becomes_due(&mut self, memory: MemoryUse, is_exact: bool) -> bool {
        let snapshot_time = self.cost.map_or(Duration::ZERO, |cost| cost.cpu_time);
        let is_replay_slow = self.replay_time >= MAX_REPLAY_TIME.max(snapshot_time * REPLAY_PER_SNAPSHOT_TIME);

        let measured_from_bytes = SMALL_BACKEND_BYTES.max(memory.budget_bytes / MEASURED_BUDGET_DIVISOR);
        let has_grown = !is_exact && memory.used_bytes > measured_from_bytes.max(self.main_bytes + self.main_bytes / 2);

        (self.is_handed_over || is_replay_slow || has_grown) && !std::mem::replace(&mut self.is_requested, true)
    }

    /// Estimates how long a rebuild from the files takes. Restoring a snapshot takes about as long as writing it did.
    pub(crate) fn rebuild_time(&self) -> Duration {
        self.cost.map_or(Duration::ZERO, |cost| cost.cpu_time) + self.uncovered_time + self.replay_time
    }

    /// Estimates the memory of an instance of `main_bytes` once it has written its state.
    pub(crate) fn writing_bytes(&self, main_bytes: u64) -> u64 {
        let Some(cost) = self.cost else { return main_bytes };
        // The buffers of a small instance say little about a large one.
        let measured_bytes = cost.main_bytes.max(SMALL_BACKEND_BYTES);
        (cost.writer_bytes.saturating_mul(main_bytes) / measured_bytes).max(main_bytes)
    }

    /// Whether the log since the last snapshot has a hand-over. Its replay would be slow, and would show nothing about
    /// the snapshots of the new instance.
    pub(crate) fn is_handed_over(&self) -> bool {
        self.is_handed_over
    }

    pub(crate) fn begin(&mut self, main_bytes: u64) {
        self.main_bytes = main_bytes;
        self.uncovered_time += std::mem::take(&mut self.replay_time);
        self.is_handed_over = false;
        self.is_requested = false;
    }

    pub(super) fn taken(&mut self, written: &WrittenSnapshot) {
        let WrittenSnapshot { writer_bytes, cpu_time, .. } = *written;
        self.cost = Some(Cost { cpu_time, main_bytes: self.main_bytes, writer_bytes });
        self.uncovered_time = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(size_mib: u64) -> WrittenSnapshot {
        let size_bytes = size_mib << 20;
        let cpu_time = MAX_REPLAY_TIME;
        WrittenSnapshot { size_bytes, writer_bytes: 3 * size_bytes, cpu_time, check: None }
    }

    fn memory(used_mib: u64) -> MemoryUse {
        MemoryUse { used_bytes: used_mib << 20, budget_bytes: 1000 << 20 }
    }

    #[test]
    fn a_slow_replay_asks_for_one_snapshot_and_a_costly_snapshot_waits_longer() {
        let mut policy = SnapshotPolicy::default();
        for expected in [[true, false, false], [false, false, true]] {
            let found = expected.map(|_| {
                policy.applied(MAX_REPLAY_TIME);
                policy.becomes_due(memory(1), false)
            });
            assert_eq!(found, expected);
            policy.begin(1 << 20);
            policy.taken(&written(1));
        }
    }

    #[test]
    fn a_growing_state_is_measured_again_and_estimated_in_between() {
        let mut policy = SnapshotPolicy::default();
        assert_eq!([250, 300].map(|mib| policy.becomes_due(memory(mib), false)), [false, true]);
        policy.begin(300 << 20);
        policy.taken(&written(300));

        assert_eq!(policy.writing_bytes(400 << 20), 1200 << 20);
        assert_eq!([450, 451].map(|mib| policy.becomes_due(memory(mib), false)), [false, true]);
    }
}

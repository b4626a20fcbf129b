//! Decides when a backend needs a snapshot regardless of the size of its log, and whether that may come from an image.
//!
//! An image also has what snapshots lose. So some snapshots are built from the previous one and the log instead, which
//! must lead to the same hash chain: the first ones of an instance, those after a failure, and one of every few.

use std::time::Duration;

use crate::machine::MemoryUse;
use crate::server::memory::policy::SMALL_BACKEND_BYTES;
use crate::server::workers::backend::snapshot::task::WrittenSnapshot;
use crate::types::Index;

/// Between two snapshots from the log, at most this many come from images, and none once they add up to this size.
pub(crate) const MAX_IN_A_ROW: u32 = 63;
const MAX_BYTES_IN_A_ROW: u64 = 256 << 20;

/// A snapshot is due once a replay would take this much CPU time, and this many times as long as the last snapshot.
pub(crate) const MAX_REPLAY_TIME: Duration = Duration::from_secs(5);
const REPLAY_PER_SNAPSHOT_TIME: u32 = 3;

/// Only a snapshot shows how much memory writing the state takes. From this share of the budget, one is therefore due
/// whenever the backend has grown by half.
const MEASURED_BUDGET_DIVISOR: u64 = 4;

/// What a host knows about the snapshots of its current state.
#[derive(Default)]
pub(crate) struct SnapshotPolicy {
    /// The number and the size of the snapshots since the last one from the log. `None` if the next must be such a one.
    in_a_row: Option<(u32, u64)>,
    /// The CPU time of the entries since the last snapshot began.
    replay_time: Duration,
    /// Whether one of those entries has moved the state to a new instance.
    is_handed_over: bool,
    /// Whether the replica has been asked for the next snapshot.
    is_requested: bool,
    cost: Option<Cost>,
    /// The memory of the main machine when the last snapshot began.
    pub(super) main_bytes: u64,
    /// The entry of the last snapshot that one from another node has overtaken.
    pub(super) overtaken_at: Option<Index>,
    /// Whether the last snapshot in the background ran out of memory.
    pub(super) has_copy_failed: bool,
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

    /// An upgrade or a change of budgets has moved the state to a new instance, or tried to.
    pub(crate) fn handed_over(&mut self) {
        self.is_handed_over = true;
        self.is_requested = false;
        self.require_replay();
    }

    pub(crate) fn require_replay(&mut self) {
        self.in_a_row = None;
    }

    /// Whether to ask the replica for a snapshot now. `memory` is that of the main machine.
    pub(crate) fn becomes_due(&mut self, memory: MemoryUse) -> bool {
        let snapshot_time = self.cost.map_or(Duration::ZERO, |cost| cost.cpu_time);
        let is_replay_slow = self.replay_time >= MAX_REPLAY_TIME.max(snapshot_time * REPLAY_PER_SNAPSHOT_TIME);

        let measured_from_bytes = SMALL_BACKEND_BYTES.max(memory.budget_bytes / MEASURED_BUDGET_DIVISOR);
        let has_grown = memory.used_bytes > measured_from_bytes.max(self.main_bytes + self.main_bytes / 2);

        (self.is_handed_over || is_replay_slow || has_grown) && !std::mem::replace(&mut self.is_requested, true)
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
    pub(super) fn is_handed_over(&self) -> bool {
        self.is_handed_over
    }

    pub(super) fn needs_replay(&self) -> bool {
        self.in_a_row.is_none_or(|(count, size_bytes)| count >= MAX_IN_A_ROW || size_bytes >= MAX_BYTES_IN_A_ROW)
    }

    pub(super) fn begin(&mut self, main_bytes: u64) {
        self.main_bytes = main_bytes;
        self.replay_time = Duration::ZERO;
        self.is_handed_over = false;
        self.is_requested = false;
    }

    pub(super) fn taken(&mut self, written: &WrittenSnapshot) {
        let WrittenSnapshot { size_bytes, writer_bytes, cpu_time, is_replayed, .. } = *written;
        self.cost = Some(Cost { cpu_time, main_bytes: self.main_bytes, writer_bytes });
        self.in_a_row = if is_replayed && !self.is_handed_over {
            Some((0, 0))
        } else {
            self.in_a_row.map(|(count, total_bytes)| (count.saturating_add(1), total_bytes.saturating_add(size_bytes)))
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(size_mib: u64, is_replayed: bool) -> WrittenSnapshot {
        let size_bytes = size_mib << 20;
        let cpu_time = MAX_REPLAY_TIME;
        WrittenSnapshot { size_bytes, writer_bytes: 3 * size_bytes, restored_bytes: size_bytes, cpu_time, is_replayed }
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
                policy.becomes_due(memory(1))
            });
            assert_eq!(found, expected);
            policy.begin(1 << 20);
            policy.taken(&written(1, false));
        }
    }

    #[test]
    fn a_growing_state_is_measured_again_and_estimated_in_between() {
        let mut policy = SnapshotPolicy::default();
        assert_eq!([250, 300].map(|mib| policy.becomes_due(memory(mib))), [false, true]);
        policy.begin(300 << 20);
        policy.taken(&written(300, false));

        assert_eq!(policy.writing_bytes(400 << 20), 1200 << 20);
        assert_eq!([450, 451].map(|mib| policy.becomes_due(memory(mib))), [false, true]);
    }

    #[test]
    fn few_large_snapshots_in_a_row_come_from_images() {
        let mut policy = SnapshotPolicy::default();
        let are_replayed = [(); 5].map(|()| {
            let is_replayed = policy.needs_replay();
            policy.taken(&written(200, is_replayed));
            is_replayed
        });
        assert_eq!(are_replayed, [true, false, false, true, false]);
    }
}

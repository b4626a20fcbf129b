//! Decides when a backend is audited: often after it has served a call of a new [shape](crate::machine::Shapes),
//! and within a small share of the CPU, so that the cost does not grow with the number of writes.

use std::time::Duration;

use crate::types::Index;

/// The intervals between audits double within these bounds, in entries.
const MIN_INTERVAL: u64 = 8;
const MAX_INTERVAL: u64 = 768;

/// The audits end after this many entries without a new shape.
const AUDITED_ENTRIES: u64 = 4096;

/// How many entries before a real snapshot the throw-away ones are taken.
const LAST_DISTANCES: [u64; 5] = [512, 128, 32, 8, 2];

/// The CPU time for audits is a token bucket of this size. An audit waits until the bucket holds the minimum.
const MAX_CPU_TIME: Duration = Duration::from_secs(3);
const MIN_CPU_TIME: Duration = Duration::from_secs(1);
/// The bucket gains one part in this many of the cluster's time.
const REFILL_DIVISOR: u32 = 500;

#[derive(Default)]
pub(super) struct Schedule {
    /// The entry at which the instance was started, restored or upgraded.
    began_at: Index,
    /// That entry, or a later one at which a call had a new shape.
    new_shape_at: Option<Index>,
    next_at: Option<Index>,
    cpu_time_left: Duration,
    refilled_ms: u64,
    is_running: bool,
}

impl Schedule {
    pub(super) fn instance_began(&mut self, at: Index) {
        self.began_at = at;
        self.new_shape_at = Some(at);
        self.next_at = Some(Index(at.0 + MIN_INTERVAL));
        self.cpu_time_left = MAX_CPU_TIME;
    }

    pub(super) fn new_shape(&mut self, at: Index) {
        self.new_shape_at = Some(at);
        self.hurry();
    }

    /// The next audit waits for no further entries.
    pub(super) fn hurry(&mut self) {
        self.next_at = Some(Index::ZERO);
    }

    /// Begins an audit if one is due, and returns its CPU time. `time_ms` is the time of the entry `applied`.
    pub(super) fn begin(&mut self, applied: Index, time_ms: u64) -> Option<Duration> {
        if applied < self.next_at? || self.is_running {
            return None;
        }
        let passed = Duration::from_millis(time_ms.saturating_sub(self.refilled_ms));
        self.refilled_ms = time_ms;
        self.cpu_time_left = MAX_CPU_TIME.min(self.cpu_time_left + passed / REFILL_DIVISOR);
        if self.cpu_time_left < MIN_CPU_TIME {
            return None;
        }

        let age = applied.0.saturating_sub(self.new_shape_at?.0);
        self.next_at = (age < AUDITED_ENTRIES).then(|| Index(applied.0 + age.clamp(MIN_INTERVAL, MAX_INTERVAL)));
        self.is_running = true;
        Some(self.cpu_time_left)
    }

    pub(super) fn end(&mut self, cpu_time: Duration) {
        self.is_running = false;
        self.cpu_time_left = self.cpu_time_left.saturating_sub(cpu_time);
    }

    /// Chooses the entry for a throw-away snapshot, so that its copy applies the entries since the last audit.
    pub(super) fn copy_at(&self, snapshot: Index, applied: Index) -> Index {
        Index(applied.0 - self.span(snapshot, applied).div_ceil(2))
    }

    /// Whether the instance, or a shape, is newer than the snapshot at this entry.
    pub(super) fn has_news_since(&self, snapshot: Index) -> bool {
        self.new_shape_at.is_some_and(|at| snapshot <= at)
    }

    /// Chooses throw-away snapshots on the way to a real one. No later audit can save the log, so they get denser towards
    /// the end.
    pub(super) fn copies_before_snapshot(&self, latest: Index, next: Index) -> Vec<Index> {
        if !self.has_news_since(latest) {
            return Vec::new();
        }
        let span = self.span(latest, next);
        let distances = LAST_DISTANCES.into_iter().filter(|distance| *distance <= span);
        distances.map(|distance| Index(next.0 - distance)).collect()
    }

    /// The number of recent entries that this instance has applied, and that the log still has.
    fn span(&self, snapshot: Index, applied: Index) -> u64 {
        applied.0.saturating_sub(snapshot.max(self.began_at).0).min(2 * MAX_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For a cluster with a hundred entries a second.
    fn audited_entries(new_shape_at: u64, cpu_time: Duration) -> Vec<u64> {
        let mut schedule = Schedule::default();
        schedule.instance_began(Index::ZERO);

        let mut audited = Vec::new();
        for applied in 0..100_000 {
            if applied == new_shape_at {
                schedule.new_shape(Index(applied));
            }
            if schedule.begin(Index(applied), 10 * applied).is_some() {
                schedule.end(cpu_time);
                audited.extend(applied.checked_sub(new_shape_at));
            }
        }
        audited
    }

    #[test]
    fn audits_follow_a_new_shape_at_any_age() {
        for at in [0, 50_000] {
            assert_eq!(
                audited_entries(at, Duration::ZERO),
                [0, 8, 16, 32, 64, 128, 256, 512, 1024, 1792, 2560, 3328, 4096]
            );
        }
    }

    #[test]
    fn an_audit_waits_for_its_cpu_time() {
        assert_eq!(audited_entries(0, MAX_CPU_TIME / 2), [0, 8, 50_000]);
    }

    #[test]
    fn no_snapshot_of_an_earlier_build_is_tried() {
        let mut schedule = Schedule::default();
        schedule.instance_began(Index(100));
        assert_eq!(schedule.copy_at(Index(50), Index(116)), Index(108));
        assert_eq!(schedule.copy_at(Index(115), Index(116)), Index(115));
        assert_eq!(schedule.copies_before_snapshot(Index(50), Index(140)), [108, 132, 138].map(Index));
        assert_eq!(schedule.copies_before_snapshot(Index(115), Index(140)), []);
    }
}

//! Decides when a backend is audited: often while its instance is young, and within a fixed amount of CPU time, so that
//! the cost does not grow with the number of writes.

use std::time::Duration;

use crate::types::Index;

/// The intervals between audits double within these bounds, in entries.
const MIN_INTERVAL: u64 = 8;
const MAX_INTERVAL: u64 = 768;

/// The audits end once an instance has applied this many entries.
const YOUNG_ENTRIES: u64 = 4096;

/// How many entries before an instance's first real snapshot the throw-away ones are taken.
const LAST_DISTANCES: [u64; 5] = [512, 128, 32, 8, 2];

/// The CPU time for all audits of an instance.
const MAX_CPU_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Schedule {
    /// The entry at which the instance was started, restored or upgraded.
    began_at: Index,
    next_at: Option<Index>,
    cpu_time_left: Duration,
    is_running: bool,
}

impl Schedule {
    pub(super) fn instance_began(&mut self, at: Index) {
        self.began_at = at;
        self.next_at = Some(Index(at.0 + MIN_INTERVAL));
        self.cpu_time_left = MAX_CPU_TIME;
    }

    /// Begins an audit if one is due, and returns its CPU time.
    pub(super) fn begin(&mut self, applied: Index) -> Option<Duration> {
        if applied < self.next_at? || self.is_running || self.cpu_time_left.is_zero() {
            return None;
        }
        let age = applied.0.saturating_sub(self.began_at.0);
        self.next_at = (age < YOUNG_ENTRIES).then(|| Index(applied.0 + age.clamp(MIN_INTERVAL, MAX_INTERVAL)));
        self.is_running = true;
        Some(self.cpu_time_left)
    }

    pub(super) fn end(&mut self, cpu_time: Duration) {
        self.is_running = false;
        self.cpu_time_left = self.cpu_time_left.saturating_sub(cpu_time);
    }

    /// Chooses the entries for throw-away snapshots. The first covers the entries since the last audit. The second finds
    /// state that only those have created.
    pub(super) fn copies_at(&self, snapshot: Index, applied: Index) -> Vec<Index> {
        let span = self.span(snapshot, applied);
        let mut copies_at = [2, 8].map(|share| Index(applied.0 - span.div_ceil(share))).to_vec();
        copies_at.dedup();
        copies_at
    }

    /// Chooses them on the way to a real snapshot, if that is the instance's first. No later audit can save the log, so
    /// they get denser towards the end.
    pub(super) fn copies_before_snapshot(&self, latest: Index, next: Index) -> Vec<Index> {
        if latest > self.began_at {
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

    fn audited_entries(cpu_time: Duration) -> Vec<u64> {
        let mut schedule = Schedule::default();
        schedule.instance_began(Index::ZERO);
        let mut audited = Vec::new();
        for applied in 0..100_000 {
            if schedule.begin(Index(applied)).is_some() {
                schedule.end(cpu_time);
                audited.push(applied);
            }
        }
        audited
    }

    #[test]
    fn audits_end_with_the_youth_of_an_instance_or_with_their_cpu_time() {
        assert_eq!(audited_entries(Duration::ZERO), [8, 16, 32, 64, 128, 256, 512, 1024, 1792, 2560, 3328, 4096]);
        assert_eq!(audited_entries(MAX_CPU_TIME / 2), [8, 16]);
    }

    #[test]
    fn no_snapshot_of_an_earlier_build_is_tried() {
        let mut schedule = Schedule::default();
        schedule.instance_began(Index(100));
        assert_eq!(schedule.copies_at(Index(50), Index(116)), [Index(108), Index(114)]);
        assert_eq!(schedule.copies_at(Index(115), Index(116)), [Index(115)]);
        assert_eq!(schedule.copies_before_snapshot(Index(50), Index(140)), [108, 132, 138].map(Index));
        assert_eq!(schedule.copies_before_snapshot(Index(115), Index(140)), []);
    }
}

//! Computes how much log to retain before a snapshot, for followers and for the archive.

use std::collections::VecDeque;

use super::Snapshots;
use crate::settings::Settings;
use crate::types::Index;

/// The log size before selected snapshots, oldest first. It determines how much log can be retained for followers.
pub(super) struct Marks(VecDeque<(Index, u64)>);

impl Snapshots {
    /// Maximum size of the log that is retained before a snapshot for followers that are catching up or receiving an
    /// older snapshot. A follower that needs more gets another snapshot.
    pub(in crate::replica) const MAX_HELD_LOG_BYTES: u64 = 1 << 30;

    /// Approximate maximum size of the entries retained before a snapshot, regardless of `kept_log_count`. Large
    /// entries could otherwise keep a small disk full.
    pub(in crate::replica) const MAX_KEPT_BYTES: u64 = 64 << 20;

    /// This much log is kept for an archive even on a full disk. It is enough for what a working one lags behind.
    const MIN_UNARCHIVED_BYTES: u64 = 4 << 20;

    /// The number of entries to retain before the latest durable snapshot, for slightly lagging followers.
    pub(in crate::replica) fn kept_count(&self, settings: &Settings) -> u64 {
        if self.is_disk_full || self.lacks_room_with(Self::MAX_KEPT_BYTES) || self.lacks_room_for_trial() {
            return 0;
        }
        settings.kept_log_count.min(Self::MAX_KEPT_BYTES / self.entry_bytes.max(1))
    }

    /// How many of the entries up to `at` may be kept for the cluster's archive. Between two marks, and before the
    /// first, their size is estimated.
    pub(in crate::replica) fn max_unarchived_count(&self, at: Index) -> u64 {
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
    pub(in crate::replica) fn floor(&self) -> Index {
        self.marks.floor()
    }
}

impl Marks {
    /// Marks are at least this far apart, so that there are few.
    const STEP_BYTES: u64 = Snapshots::MAX_HELD_LOG_BYTES / 64;

    /// Starts counting the log size at entry `at`.
    pub(super) fn new(at: Index) -> Self {
        Self(VecDeque::from([(at, 0)]))
    }

    /// Adds a snapshot with this log size before it, and removes marks that are too far back.
    pub(super) fn add(&mut self, at: Index, log_bytes: u64) {
        let is_near = |mark: &(Index, u64)| log_bytes.saturating_sub(mark.1) <= Snapshots::MAX_HELD_LOG_BYTES;
        while self.0.pop_front_if(|mark| !is_near(mark)).is_some() {}
        if self.0.back().is_none_or(|(_, last_bytes)| log_bytes.saturating_sub(*last_bytes) >= Self::STEP_BYTES) {
            self.0.push_back((at, log_bytes));
        }
    }

    /// The average size of the entries since the last mark.
    pub(super) fn entry_bytes(&self, at: Index, log_bytes: u64) -> u64 {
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
}

//! Takes snapshots early when the disk is short of space, and not at all while they would fill it.

use super::Snapshots;

impl Snapshots {
    /// On a full disk, a snapshot is due if the log that it replaces is at least as large as both the snapshot and this
    /// size.
    pub(in crate::replica) const WORTHWHILE_BYTES: u64 = 1 << 20;

    /// On a disk that is nearly too full for it, a snapshot is due once the log has its size divided by this. That
    /// bounds its cost per write.
    const EARLY_DIVISOR: u64 = 4;

    /// A trial spools up to four states, each about as large as the backend's memory, and leaves some room.
    const TRIAL_PERCENT: u64 = 450;

    pub(in crate::replica) fn disk_full_changed(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    /// Whether the log must be shortened for lack of disk space: the disk is full and a snapshot would replace more than it
    /// takes, or this is about the last moment at which a snapshot or a trial fits.
    pub(super) fn would_free_space(&self, log_bytes: u64) -> bool {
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
    pub(in crate::replica) fn missing_bytes(&self, log_bytes: u64) -> u64 {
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

    pub(super) fn lacks_room_for_trial(&self) -> bool {
        !self.is_incremental && self.disk_room_bytes < self.memory_bytes / 100 * Self::TRIAL_PERCENT
    }

    /// Whether a backend's disk would be full with another snapshot like the last, and `added_bytes` more.
    pub(super) fn lacks_room_with(&self, added_bytes: u64) -> bool {
        !self.is_incremental && self.disk_room_bytes < self.size_bytes.unwrap_or(0).saturating_add(added_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::snapshot_schedule::tests::of_88_mib;
    use crate::settings::Settings;
    use crate::types::Index;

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

    /// The disk counts as full below 64 MiB.
    fn is_due_with(snapshots: &mut Snapshots, log_mib: u64, free_mib: u64) -> bool {
        snapshots.disk_free_bytes = free_mib << 20;
        snapshots.disk_room_bytes = (free_mib - 64) << 20;
        snapshots.due(Index(20), log_mib << 20, &Settings::default()).is_some()
    }
}

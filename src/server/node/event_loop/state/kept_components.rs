//! Decides when to delete the components that nothing needs. That blocks the event loop on the disk, so it happens only
//! when one has become unused, or to retry after a failure.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::sys::clock::to_ms;
use crate::transport::Backoff;
use crate::types::Digest;

/// The bounds of the pause after a failed deletion.
const MIN_RETRY_PAUSE: Duration = Duration::from_secs(2);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(600);

/// The components whose files a node might have.
pub(crate) struct KeptComponents {
    /// Those that have been needed since the last deletion.
    components: BTreeSet<Digest>,
    /// Set if that deletion has failed.
    retry_at_ms: Option<u64>,
    backoff: Backoff,
    /// Whether an unreadable snapshot has prevented a deletion since then.
    is_blocked: bool,
}

impl KeptComponents {
    pub(crate) fn new(components: BTreeSet<Digest>) -> Self {
        let backoff = Backoff::new(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE);
        Self { components, retry_at_ms: None, backoff, is_blocked: false }
    }

    pub(crate) fn insert(&mut self, component: Digest) {
        self.components.insert(component);
    }

    /// Records the components that are needed now, and returns whether a deletion is due.
    pub(crate) fn review(&mut self, needed: &BTreeSet<Digest>, now_ms: u64) -> bool {
        self.components.extend(needed);
        self.components != *needed || self.retry_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Records that an unreadable snapshot prevents a deletion. Returns whether that is new.
    pub(crate) fn blocked(&mut self) -> bool {
        !std::mem::replace(&mut self.is_blocked, true)
    }

    /// Records that all other components are deleted.
    pub(crate) fn deleted(&mut self, needed: BTreeSet<Digest>) {
        *self = Self::new(needed);
    }

    /// Records a deletion that has left some files.
    pub(crate) fn failed(&mut self, needed: BTreeSet<Digest>, now_ms: u64) {
        self.components = needed;
        self.retry_at_ms = Some(now_ms + to_ms(self.backoff.next_pause()));
        self.is_blocked = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_deletion_is_retried_after_growing_pauses_until_it_succeeds() {
        let needed = BTreeSet::from([Digest::of(b"new")]);
        let mut kept = KeptComponents::new([Digest::of(b"old")].into());
        let mut attempts = 0;
        for now_ms in (0..3_600).map(|second| 1_000 * second) {
            if kept.review(&needed, now_ms) {
                attempts += 1;
                kept.failed(needed.clone(), now_ms);
            }
        }
        assert!((10..30).contains(&attempts), "{attempts} in an hour");

        kept.deleted(needed.clone());
        assert!(!kept.review(&needed, u64::MAX));
    }

    #[test]
    fn a_blocked_deletion_stays_due_and_is_reported_once() {
        let mut kept = KeptComponents::new([Digest::of(b"old")].into());
        assert_eq!([kept.blocked(), kept.blocked()], [true, false]);
        assert!(kept.review(&BTreeSet::new(), 0));
    }
}

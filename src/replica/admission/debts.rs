//! Limits the share of time that goes to the crashes of one origin.
//!
//! Taking turns is not enough: a client with one request at a time would get one turn for each rebuild. So an origin owes
//! the others a multiple of the time that its crash took. If it causes another before that has passed, its requests are
//! held until the whole debt is paid. This is a leaky bucket with room for one crash, so a rare one has no consequences.

use std::collections::BTreeMap;

use crate::replica::admission::fair_queue::Origin;

/// The crashes of an origin may take one part in this many of the time.
const SHARE_DIVISOR: u64 = 4;

/// Maximum time for which an origin is held after a crash.
const MAX_HOLD_MS: u64 = 30_000;

/// An origin counts as active for this long after a request, which might wait behind several rebuilds.
const ACTIVE_MS: u64 = 60_000;

/// An origin is remembered for this long after its debt is paid.
const REMEMBERED_MS: u64 = 60_000;
/// Maximum number of remembered origins. At the limit, the one that was first to pay is forgotten.
const MAX_DEBTORS: usize = 1_024;

/// The origins whose requests have crashed the component lately.
#[derive(Default)]
pub(crate) struct Debts {
    debtors: BTreeMap<Origin, Debtor>,
}

#[derive(Default)]
struct Debtor {
    paid_at_ms: u64,
    held_until_ms: u64,
    /// How many of its requests have run since its last crash.
    successes: usize,
}

/// The time that a request and the rebuilds after it have taken.
#[derive(Clone, Copy)]
pub(crate) struct Crash {
    pub(crate) origin: Origin,
    pub(crate) since_ms: u64,
    pub(crate) cost_ms: u64,
}

impl Debts {
    pub(crate) fn is_empty(&self) -> bool {
        self.debtors.is_empty()
    }

    /// Records a crash whose cost is not known yet.
    pub(crate) fn note_crash(&mut self, origin: Origin, now_ms: u64) {
        self.debtor(origin, now_ms).successes = 0;
    }

    pub(crate) fn note_success(&mut self, origin: Origin) {
        if let Some(debtor) = self.debtors.get_mut(&origin) {
            debtor.successes = debtor.successes.saturating_add(1);
        }
    }

    /// How many requests of an origin have run since its last crash, if that is remembered.
    pub(crate) fn successes(&self, origin: Origin) -> Option<usize> {
        self.debtors.get(&origin).map(|debtor| debtor.successes)
    }

    /// Adds a crash to the debt of its origin, unless nobody else had a use for that time.
    pub(crate) fn charge(&mut self, Crash { origin, since_ms, cost_ms }: Crash, activity: &Activity) {
        if !activity.has_other(origin, since_ms) {
            return;
        }

        let debtor = self.debtor(origin, since_ms);
        let was_in_debt = since_ms < debtor.paid_at_ms;
        let paid_at_ms = debtor.paid_at_ms.max(since_ms).saturating_add(cost_ms.saturating_mul(SHARE_DIVISOR));
        debtor.paid_at_ms = paid_at_ms.min(since_ms.saturating_add(cost_ms).saturating_add(MAX_HOLD_MS));
        if was_in_debt {
            debtor.held_until_ms = debtor.paid_at_ms;
        }
    }

    pub(crate) fn holds(&self, origin: Origin, now_ms: u64) -> bool {
        self.debtors.get(&origin).is_some_and(|debtor| now_ms < debtor.held_until_ms)
    }

    pub(crate) fn forget_old(&mut self, now_ms: u64) {
        self.debtors.retain(|_, debtor| now_ms.saturating_sub(debtor.paid_at_ms) < REMEMBERED_MS);
    }

    fn debtor(&mut self, origin: Origin, now_ms: u64) -> &mut Debtor {
        if self.debtors.len() == MAX_DEBTORS
            && !self.debtors.contains_key(&origin)
            && let Some((&oldest, _)) = self.debtors.iter().min_by_key(|(_, debtor)| debtor.paid_at_ms)
        {
            self.debtors.remove(&oldest);
        }

        let debtor = self.debtors.entry(origin).or_default();
        debtor.paid_at_ms = debtor.paid_at_ms.max(now_ms);
        debtor
    }
}

/// Tells whether an origin has had a replica to itself.
#[derive(Default)]
pub(crate) struct Activity {
    latest_origin: Option<Origin>,
    latest_ms: Option<u64>,
    /// The time of the latest request of any other origin.
    other_ms: Option<u64>,
}

impl Activity {
    /// Records a request. `None` stands for the origins that this replica does not know.
    pub(crate) fn note(&mut self, origin: Option<Origin>, now_ms: u64) {
        if self.latest_origin != origin {
            self.latest_origin = origin;
            self.other_ms = self.latest_ms;
        }
        self.latest_ms = Some(now_ms);
    }

    fn has_other(&self, origin: Origin, now_ms: u64) -> bool {
        let other_ms = if self.latest_origin == Some(origin) { self.other_ms } else { self.latest_ms };
        other_ms.is_some_and(|other_ms| now_ms.saturating_sub(other_ms) < ACTIVE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how long an origin is held after crashes of a second that begin at these seconds. Another was active at first.
    fn hold_ms(seconds: impl IntoIterator<Item = u64>) -> usize {
        let origin = Origin::default();
        let mut activity = Activity::default();
        activity.note(None, 0);

        let mut debts = Debts::default();
        let mut end_ms = 0;
        for since_ms in seconds.into_iter().map(|second| 1_000 * second) {
            activity.note(Some(origin), since_ms);
            debts.charge(Crash { origin, since_ms, cost_ms: 1_000 }, &activity);
            end_ms = since_ms + 1_000;
        }
        (end_ms..).take_while(|now_ms| debts.holds(origin, *now_ms)).count()
    }

    #[test]
    fn only_frequent_crashes_beside_others_hold_an_origin_and_for_a_bounded_time() {
        assert_eq!(hold_ms([0, 4, 8]), 0);
        assert_eq!(hold_ms([0, 1]), 6_000);
        assert_eq!(hold_ms(0..50), 30_000);
        assert_eq!(hold_ms(60..70), 0, "the other has left");
    }

    #[test]
    fn origins_are_forgotten() {
        let mut debts = Debts::default();
        for connection in 0..=MAX_DEBTORS as u64 {
            debts.note_crash(Origin::new(None, connection), 0);
        }
        assert_eq!(debts.debtors.len(), MAX_DEBTORS);
        debts.forget_old(REMEMBERED_MS);
        assert!(debts.is_empty());
    }
}

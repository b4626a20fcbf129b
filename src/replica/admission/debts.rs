//! Limits the share of time that goes to the crashes of one origin.
//!
//! Taking turns is not enough: a client with one request at a time would get one turn for each rebuild. So an origin owes
//! the others a multiple of the time that its crash took. If it causes another before that has passed, its requests are
//! held until the whole debt is paid. This is a leaky bucket with room for one crash, so a rare one has no consequences.
//!
//! A hold is only for the benefit of others, so it ends early when they ask for nothing.

use std::collections::BTreeMap;

use crate::replica::admission::fair_queue::Origin;

/// The crashes of an origin may take one part in this many of the time.
const SHARE_DIVISOR: u64 = 4;

/// Maximum time for which an origin is held after a crash.
const MAX_HOLD_MS: u64 = 30_000;

/// A hold ends when the others have been silent for as long as the crash took, but at least for this long. The next
/// crash then takes at most half of their time.
const MIN_SILENCE_MS: u64 = 1_000;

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
    hold: Option<Hold>,
    /// How many of its requests have run since its last crash.
    successes: usize,
}

struct Hold {
    /// The end of the crash. Until then the others were waiting, and so could not ask again.
    since_ms: u64,
    max_silence_ms: u64,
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
        let end_ms = since_ms.saturating_add(cost_ms);
        debtor.paid_at_ms = paid_at_ms.min(end_ms.saturating_add(MAX_HOLD_MS));
        debtor.hold = was_in_debt.then_some(Hold { since_ms: end_ms, max_silence_ms: cost_ms.max(MIN_SILENCE_MS) });
    }

    pub(crate) fn holds(&self, origin: Origin, now_ms: u64) -> bool {
        self.debtors.get(&origin).is_some_and(|debtor| debtor.hold.is_some() && now_ms < debtor.paid_at_ms)
    }

    /// Ends the holds from which nobody benefits. The debts remain.
    pub(crate) fn end_holds(&mut self, now_ms: u64, activity: &Activity) {
        for (origin, debtor) in &mut self.debtors {
            let Some(hold) = &debtor.hold else { continue };
            let silent_since_ms = hold.since_ms.max(activity.other_ms(*origin).unwrap_or(0));
            if now_ms.saturating_sub(silent_since_ms) >= hold.max_silence_ms {
                debtor.hold = None;
            }
        }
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
        if debtor.paid_at_ms <= now_ms {
            debtor.paid_at_ms = now_ms;
            debtor.hold = None;
        }
        debtor
    }
}

/// The requests that a crash delays. A client writes and reads under different origins, so its reads must not count as
/// another's when its commands crash, unless they have to wait for the rebuild.
#[derive(Default)]
pub(crate) struct Activities {
    commands: Activity,
    queries: Activity,
    /// Whether queries run on the instance that applies commands.
    pub(crate) share_instance: bool,
}

impl Activities {
    pub(crate) fn of_commands(&mut self) -> &mut Activity {
        &mut self.commands
    }

    pub(crate) fn of_queries(&mut self) -> &mut Activity {
        if self.share_instance { &mut self.commands } else { &mut self.queries }
    }
}

/// Tells whether an origin has had an instance to itself.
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
        self.other_ms(origin).is_some_and(|other_ms| now_ms.saturating_sub(other_ms) < ACTIVE_MS)
    }

    fn other_ms(&self, origin: Origin) -> Option<u64> {
        if self.latest_origin == Some(origin) { self.other_ms } else { self.latest_ms }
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

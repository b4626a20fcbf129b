//! Keeps the queries of an origin from the machine while it pays for those that have crashed the component.

use std::collections::BTreeMap;

use crate::replica::admission::debts::{Activity, Crash, Debts};
use crate::replica::admission::fair_queue::Origin;

/// Maximum number of held queries. It leaves most of the room for pending reads to the others.
const MAX_HELD: usize = 1 << 14;

/// The held queries of all origins.
pub(crate) struct HeldQueries<Q> {
    debts: Debts,
    queries: BTreeMap<Origin, Vec<Q>>,
}

impl<Q> Default for HeldQueries<Q> {
    fn default() -> Self {
        Self { debts: Debts::default(), queries: BTreeMap::new() }
    }
}

impl<Q> HeldQueries<Q> {
    pub(crate) fn len(&self) -> usize {
        self.queries.values().map(Vec::len).sum()
    }

    pub(crate) fn charge(&mut self, crash: Crash, activity: &Activity) {
        self.debts.forget_old(crash.since_ms);
        self.debts.charge(crash, activity);
    }

    pub(crate) fn holds(&self, origin: Origin, now_ms: u64) -> bool {
        self.debts.holds(origin, now_ms)
    }

    /// Adds a query, or returns it if too many are held.
    pub(crate) fn add(&mut self, origin: Origin, query: Q) -> Option<Q> {
        if self.len() == MAX_HELD {
            return Some(query);
        }
        self.queries.entry(origin).or_default().push(query);
        None
    }

    /// Removes and returns the queries of the origins that are no longer held.
    pub(crate) fn release(&mut self, now_ms: u64, activity: &Activity) -> Vec<Q> {
        self.debts.end_holds(now_ms, activity);
        let released = self.queries.extract_if(.., |origin, _| !self.debts.holds(*origin, now_ms));
        released.flat_map(|(_, queries)| queries).collect()
    }

    /// Removes and returns the matching queries.
    pub(crate) fn extract(&mut self, is_wanted: impl Fn(&Q) -> bool) -> Vec<Q> {
        self.queries.values_mut().flat_map(|queries| queries.extract_if(.., |query| is_wanted(query))).collect()
    }
}

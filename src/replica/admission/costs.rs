//! Estimates how long the machine takes for a write of each origin.
//!
//! A machine applies entries in batches, so only their total time is known. Each batch scales the estimates of its
//! origins by how far their sum was off. One that then looks expensive gets batches of its own, which show whether it is.

use std::collections::{BTreeMap, BTreeSet};

use crate::replica::admission::fair_queue::Origin;

const MIN_COST_NS: u64 = 1_000;
/// Higher estimates would admit no fewer writes, and take longer to forget.
const MAX_COST_NS: u64 = 1_000_000_000;

/// Origins below this cost share one estimate, so that cheap writes need no bookkeeping.
const EXPENSIVE_NS: u64 = 1_000_000;
/// Maximum number of origins with an estimate of their own. At the limit, all are learned again.
const MAX_EXPENSIVE_ORIGINS: usize = 1_024;
/// They are also forgotten after this many batches without any of them, since their connections might have closed.
const MAX_CHEAP_BATCHES: u32 = 10_000;

/// A batch that takes this long, or was expected to, corrects the estimates fully. A shorter one has less weight, since
/// its thread might only have been preempted.
pub(super) const FULL_WEIGHT_NS: u64 = 50_000_000;

/// One cheap batch must not let a flood of expensive writes in, so it lowers an estimate to no less than this share.
const MIN_FACTOR: f64 = 0.25;

/// A smaller drop has only this much weight. On a busy machine equal writes differ that much, and an estimate that
/// followed the quick ones would admit writes that end too late.
const SMALL_DROP_WEIGHT: f64 = 0.25;

/// The estimates of one leader, in nanoseconds.
pub(super) struct Costs {
    expensive: BTreeMap<Origin, u64>,
    /// Of all other origins, including new ones.
    shared_ns: u64,
    /// Of an entry that needed no admission, such as one that runs timers or a migration.
    exempt_ns: u64,
    /// The batches since the last one with an expensive origin.
    cheap_batches: u32,
}

impl Default for Costs {
    fn default() -> Self {
        Self { expensive: BTreeMap::new(), shared_ns: MIN_COST_NS, exempt_ns: MIN_COST_NS, cheap_batches: 0 }
    }
}

impl Costs {
    pub(super) fn of(&self, origin: Origin) -> u64 {
        self.expensive.get(&origin).copied().unwrap_or(self.shared_ns)
    }

    /// `None` stands for the entries that need no admission.
    pub(super) fn is_expensive(&self, origin: Option<Origin>) -> bool {
        origin.map_or(self.exempt_ns >= EXPENSIVE_NS, |origin| self.expensive.contains_key(&origin))
    }

    pub(super) fn are_all_cheap(&self) -> bool {
        self.expensive.is_empty() && !self.is_expensive(None)
    }

    /// Learns from a batch that had a write for each item of `origins`, and `exempt` other entries.
    pub(super) fn learn(&mut self, origins: impl Iterator<Item = Origin> + Clone, exempt: u64, took_ns: u64) {
        let expected_ns = origins.clone().map(|origin| self.of(origin)).sum::<u64>() + exempt * self.exempt_ns;
        assert!(expected_ns > 0, "a batch has an entry");
        let mut weight = (took_ns.max(expected_ns) as f64 / FULL_WEIGHT_NS as f64).min(1.0);
        let ratio = took_ns as f64 / expected_ns as f64;
        if (MIN_FACTOR..1.0).contains(&ratio) {
            weight *= SMALL_DROP_WEIGHT;
        }
        let factor = (1.0 + weight * (ratio - 1.0)).max(MIN_FACTOR);
        let corrected = |cost_ns: u64| ((cost_ns as f64 * factor) as u64).clamp(MIN_COST_NS, MAX_COST_NS);

        if exempt > 0 {
            self.exempt_ns = corrected(self.exempt_ns);
        }
        let former_shared_ns = self.shared_ns;
        if origins.clone().any(|origin| !self.expensive.contains_key(&origin)) {
            self.shared_ns = corrected(self.shared_ns);
        }
        if self.are_all_cheap() && self.shared_ns < EXPENSIVE_NS {
            return;
        }

        self.cheap_batches += 1;
        for origin in origins.collect::<BTreeSet<_>>() {
            let cost_ns = corrected(self.expensive.remove(&origin).unwrap_or(former_shared_ns));
            if cost_ns >= EXPENSIVE_NS {
                self.expensive.insert(origin, cost_ns);
                self.cheap_batches = 0;
            }
        }
        if self.expensive.len() > MAX_EXPENSIVE_ORIGINS || self.cheap_batches > MAX_CHEAP_BATCHES {
            *self = Self { shared_ns: self.shared_ns, ..Self::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, once};

    use super::*;

    #[test]
    fn neither_a_migration_nor_a_preempted_thread_makes_writes_expensive() {
        let mut costs = Costs::default();
        costs.learn(empty(), 1, 60 * MAX_COST_NS);
        costs.learn(once(Origin::default()), 0, 5 * EXPENSIVE_NS);
        assert!(costs.of(Origin::default()) < EXPENSIVE_NS);
    }

    #[test]
    fn an_estimate_stays_near_the_slow_writes_while_their_times_vary() {
        let mut costs = Costs::default();
        let estimates_ms = [200, 100, 200, 1].map(|took_ms| {
            costs.learn(once(Origin::default()), 0, took_ms * 1_000_000);
            costs.of(Origin::default()).div_ceil(1_000_000)
        });
        assert_eq!(estimates_ms, [200, 175, 200, 50]);
    }

    #[test]
    fn new_origins_cost_what_other_new_ones_have_cost_and_are_not_all_remembered() {
        let mut costs = Costs::default();
        for connection in 1..3 * MAX_EXPENSIVE_ORIGINS as u64 {
            costs.learn(once(Origin::new(None, connection)), 0, FULL_WEIGHT_NS);
            assert!(costs.expensive.len() <= MAX_EXPENSIVE_ORIGINS);
        }
        assert_eq!(costs.of(Origin::default()), FULL_WEIGHT_NS);
    }
}

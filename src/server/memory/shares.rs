//! Divides a part of a node's memory among its services.
//!
//! A service keeps its state on disk, so it can do with less memory: it commits its changes earlier, and caches fewer
//! pages and instances. While all services together stay within a budget, none is limited. Beyond it the largest give
//! way, so that one busy service among a thousand idle ones still gets most of the budget.

use crate::store::DEFAULT_STATE_CACHE_BYTES;

/// The budgets for uncommitted changes and for page caches are each the limit divided by this. Either can be exceeded
/// up to twice: by the changes that arrive during a commit, and by caches that were sized for an earlier share.
const BUDGET_DIVISOR: u64 = 8;

/// The same while memory is low. Idle instances then have such a budget too.
const LOW_BUDGET_DIVISOR: u64 = 32;

/// No share is smaller, because more frequent commits would free almost nothing.
pub(crate) const MIN_SHARE_BYTES: u64 = 256 << 10;

/// A state's pages take up to this many times the size of its keys and values.
const PAGE_OVERHEAD: u64 = 2;

/// What a loaded service could keep in memory.
#[derive(Clone, Copy)]
pub(crate) struct ServiceDemand {
    /// Its keys and values.
    pub(crate) state_bytes: u64,
    /// Its uncommitted changes.
    pub(crate) changes_bytes: u64,
}

/// The limits for services. Where one is `None`, the usual limit applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shares {
    /// A service commits once its changes take more.
    pub(crate) changes_bytes: Option<u64>,
    /// The page cache of each service.
    pub(crate) cache_bytes: Option<u64>,
    /// The idle instances of all services together.
    pub(crate) instances_bytes: Option<u64>,
}

impl Shares {
    /// `cache_bytes` is the setting `state_cache_bytes`.
    pub(crate) fn divide(limit_bytes: u64, is_low: bool, cache_bytes: u64, services: &[ServiceDemand]) -> Self {
        let budget_bytes = limit_bytes / if is_low { LOW_BUDGET_DIVISOR } else { BUDGET_DIVISOR };
        // An operator who has raised the setting wants at least one such cache.
        let is_raised = !is_low && cache_bytes > DEFAULT_STATE_CACHE_BYTES as u64;
        let cache_budget_bytes = if is_raised { budget_bytes.max(cache_bytes) } else { budget_bytes };

        let changes = services.iter().map(|service| service.changes_bytes);
        let caches = services.iter().map(|service| filled_cache_bytes(cache_bytes, service.state_bytes));
        Self {
            changes_bytes: fair_share(changes.collect(), budget_bytes),
            cache_bytes: fair_share(caches.collect(), cache_budget_bytes),
            instances_bytes: is_low.then_some(budget_bytes),
        }
    }
}

/// How much of a page cache a state can fill.
pub(crate) fn filled_cache_bytes(cache_bytes: u64, state_bytes: u64) -> u64 {
    cache_bytes.min(state_bytes.saturating_mul(PAGE_OVERHEAD))
}

/// The highest cap on each demand with which their sum fits into the budget, or `None` if it fits without one.
fn fair_share(mut demands: Vec<u64>, mut budget_bytes: u64) -> Option<u64> {
    demands.sort_unstable();
    for (served, demand_bytes) in demands.iter().enumerate() {
        let share_bytes = budget_bytes / (demands.len() - served) as u64;
        if *demand_bytes > share_bytes {
            return Some(share_bytes.max(MIN_SHARE_BYTES));
        }
        budget_bytes -= demand_bytes;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Divides a limit of 512 MiB among services whose states and changes have these sizes in MiB.
    fn divide(is_low: bool, cache_mib: u64, sizes: &[u64]) -> Shares {
        let demand = |mib: &u64| ServiceDemand { state_bytes: mib * MIB, changes_bytes: mib * MIB };
        Shares::divide(512 * MIB, is_low, cache_mib * MIB, &sizes.iter().map(demand).collect::<Vec<_>>())
    }

    #[test]
    fn services_that_fit_together_are_not_limited() {
        assert_eq!(divide(false, 32, &[40, 10, 0, 0, 0]), Shares::default());
    }

    #[test]
    fn the_largest_services_give_way() {
        let shares = divide(false, 32, &[50, 4, 50, 0]);
        assert_eq!((shares.changes_bytes, shares.cache_bytes), (Some(30 * MIB), Some(28 * MIB)));
        assert_eq!(divide(false, 32, &[1; 1000]).changes_bytes, Some(MIN_SHARE_BYTES));
    }

    #[test]
    fn a_raised_cache_is_granted_until_memory_is_low() {
        assert_eq!(divide(false, 200, &[500]).cache_bytes, None);
        let low = Some(16 * MIB);
        assert_eq!(divide(true, 200, &[500]), Shares { changes_bytes: low, cache_bytes: low, instances_bytes: low });
    }
}

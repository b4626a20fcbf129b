//! The fuel and the memory that a backend gets under each [`Budget`].
//!
//! Whatever a leader has applied must succeed on every other instance, with any history. So each
//! limit of followers and replays exceeds the most that an entry can take on the leader.

use crate::feature_level::FeatureLevel;
use crate::machine::Budget;
use crate::settings::Budgets;

/// The memory multiplier of the relaxed budget, which is used for entries that another replica has already applied.
const RELAXED_MEMORY: u64 = 4;

/// The memory multiplier for a leader that applies entries again. It leaves other replicas a margin up to
/// [`RELAXED_MEMORY`].
const REPEATED_MEMORY: u64 = 2;

/// Up to version 0.5.0, this many commands could share one call and pool their fuel. It was more below
/// [`FeatureLevel::ANY_BATCHES`].
const POOLED_COMMANDS: u64 = 8;
const EARLY_POOLED_COMMANDS: u64 = 64;

/// The relaxed budget gives a command this many times what such a leader can have spent on it.
const POOL_MARGIN: u64 = 2;

/// The end of a session gets the fuel of a chunk, and as much again for each piece of memory of this size. That is
/// about 150 units for a byte by default, and also bounds how long an endless loop there stops all writes.
const END_PIECE_BYTES: u64 = 64 << 20;

/// All that an instance can address.
const ADDRESSABLE_BYTES: u64 = 4 << 30;

/// Scales the configured fuel of a call by the budget.
pub(super) fn fuel(configured: u64, budget: Budget) -> u64 {
    if budget == Budget::Unlimited { u64::MAX } else { budget.scale(configured) }
}

/// The fuel for a command.
pub(super) fn command_fuel(budgets: &Budgets, budget: Budget, level: FeatureLevel) -> u64 {
    if budget != Budget::Relaxed {
        return fuel(budgets.apply_fuel, budget);
    }

    let largest_pool = if level >= FeatureLevel::ANY_BATCHES { POOLED_COMMANDS } else { EARLY_POOLED_COMMANDS };
    budgets.apply_fuel.saturating_mul(largest_pool * POOL_MARGIN)
}

/// The fuel for the end of a session, whose data can come from any number of commands. `used_bytes` is the instance's
/// memory, which on other replicas can be less than the leader's.
pub(super) fn end_fuel(budgets: &Budgets, budget: Budget, used_bytes: u64) -> u64 {
    let state_bytes = match budget {
        Budget::Configured | Budget::Repeated => used_bytes,
        Budget::Relaxed | Budget::Unlimited => memory_bytes(budgets, budget),
    };
    let for_state = budgets.chunk_fuel.saturating_mul(1 + state_bytes / END_PIECE_BYTES);
    fuel(budgets.apply_fuel.saturating_add(for_state), budget)
}

/// The limit on linear memory while a session ends, in bytes. A full backend still needs room for the keys that it reports.
pub(super) fn end_memory_bytes(budgets: &Budgets, budget: Budget) -> u64 {
    memory_bytes(budgets, budget).max(budgets.memory_bytes.saturating_mul(2))
}

/// The limit on linear memory while commands run, in bytes.
pub(super) fn memory_bytes(budgets: &Budgets, budget: Budget) -> u64 {
    match budget {
        Budget::Configured => budgets.memory_bytes,
        Budget::Repeated => budgets.memory_bytes.saturating_mul(REPEATED_MEMORY),
        Budget::Relaxed | Budget::Unlimited => budgets.memory_bytes.saturating_mul(RELAXED_MEMORY),
    }
}

/// The limit on linear memory while a backend writes its state, in bytes. A backend that encodes it into a doubling
/// buffer needs up to five times its size.
pub(crate) fn writing_memory_bytes(budgets: &Budgets, budget: Budget, level: FeatureLevel) -> u64 {
    if level < FeatureLevel::HEADROOM {
        return memory_bytes(budgets, budget);
    }

    let (multiplier, max_bytes) = match budget {
        Budget::Configured => (8, ADDRESSABLE_BYTES / 8 * 7),
        Budget::Repeated => (12, ADDRESSABLE_BYTES / 16 * 15),
        Budget::Relaxed | Budget::Unlimited => (16, ADDRESSABLE_BYTES),
    };
    budgets.memory_bytes.saturating_mul(multiplier).min(max_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_has_less_room_to_write_its_state_than_its_successors_and_followers() {
        for memory_bytes in [1 << 20, 40 << 20, 400 << 20, 1 << 30] {
            let budgets = Budgets { memory_bytes, ..Budgets::default() };
            for level in [FeatureLevel::FIRST, FeatureLevel::HEADROOM] {
                let [leader, successor, follower] = [Budget::Configured, Budget::Repeated, Budget::Relaxed]
                    .map(|budget| writing_memory_bytes(&budgets, budget, level));
                assert!(leader < successor && successor < follower, "{memory_bytes} bytes at {level}");
            }
        }
    }
}

//! Derives the maximum size of the state from the cluster's memory budget.

/// Memory reserved for the program itself and for copies of the largest command, in bytes.
const RESERVED_BYTES: u64 = 8 << 20;

/// Returns the share of the memory budget that is available to the state, in bytes. A quarter of the unreserved memory
/// is left for heap fragmentation, which depends on the history of an instance.
pub(crate) fn max_state_bytes(budget_bytes: u64) -> u64 {
    let reserved_bytes = RESERVED_BYTES.min(budget_bytes / 2);
    (budget_bytes - reserved_bytes) / 4 * 3
}

/// Returns the cluster's memory budget, in bytes, or `None` while the cluster has nodes that are too old to report it.
#[cfg(target_arch = "wasm32")]
pub(crate) fn budget_bytes() -> Option<u64> {
    use std::cell::Cell;

    thread_local! {
        /// Caches the budget, which never changes once the host has reported it.
        static CACHED: Cell<Option<u64>> = const { Cell::new(None) };
    }
    if CACHED.get().is_none() {
        // On wasm32-unknown-unknown, the standard library has no arguments.
        let arguments = crate::bindings::program::wasi::cli::environment::get_arguments();
        let budget = arguments.iter().find_map(|argument| argument.strip_prefix("--memory-bytes=")?.parse().ok());
        CACHED.set(budget);
    }
    CACHED.get()
}

/// Returns `None`: outside a component, tests set the budget explicitly.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn budget_bytes() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_gets_most_of_the_budget_but_never_all() {
        let mib = |budget: u64| max_state_bytes(budget << 20) >> 20;
        assert_eq!([1, 2, 16, 64, 1024].map(mib), [0, 0, 6, 42, 762]);
        assert!(max_state_bytes(1 << 20) > 0);
    }
}

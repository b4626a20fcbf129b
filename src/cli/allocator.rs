//! The options of mimalloc, the allocator of the `zraft` program.

use crate::sys::mapping::allow_requested_huge_pages;
use crate::sys::process::restart_with_variables;

/// mimalloc multiplies the purge delay by `MIMALLOC_ARENA_PURGE_MULT`, which is 4 by default.
const OPTIONS: [(&str, &str); 3] =
    [("MIMALLOC_PURGE_DELAY", "10000"), ("MIMALLOC_ARENA_PURGE_MULT", "1"), ("MIMALLOC_ALLOW_THP", "0")];

/// Configures the allocator to use no huge pages, and to return free memory to the kernel within ten seconds.
///
/// Huge pages would make a node a few percent faster, and three quarters larger. A busy node soon needs freed memory again,
/// which the kernel must clear first if it was returned.
///
/// The allocator decides on huge pages at startup, by its environment. This function therefore re-executes the program
/// with the options in its environment. If that fails, or the options are already set, the program continues unchanged.
pub fn allocate_for_nodes() {
    let unset: Vec<_> = OPTIONS.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()).collect();
    if !unset.is_empty() {
        restart_with_variables(&unset);
    }

    // Images fill their huge pages completely, and are freed much faster with them.
    allow_requested_huge_pages();
}

//! Returns the free memory of mimalloc to the kernel. mimalloc has no thread of its own for that, so an idle process
//! would keep it forever. This has no effect in a program with another allocator.

/// Returns the memory that has been free for the allocator's purge delay.
pub(crate) fn release_expired() {
    mimalloc::collect(false);
}

/// Returns free memory without that delay.
pub(crate) fn release_now() {
    mimalloc::collect(true);
}

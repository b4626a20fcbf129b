//! Returns the free memory of mimalloc to the kernel. mimalloc has no thread of its own for that, so an idle process
//! would keep it forever. This has no effect in a program with another allocator.
#![allow(unsafe_code)]

// Links the C library, whose crate does not wrap this function.
use mimalloc as _;

// SAFETY: This is the declaration in `mimalloc.h`. Any thread may call it at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns the memory that has been free for the allocator's purge delay.
pub(crate) fn release_expired() {
    mi_collect(false);
}

/// Returns free memory without that delay.
pub(crate) fn release_now() {
    mi_collect(true);
}

//! An initial heap for `wasm32-unknown-unknown`, whose allocator ignores the linker's.
//!
//! A node cannot reuse an instance whose memory has grown during a call, and without a heap every call would grow it.

/// As much as new projects get from the linker on other targets. Only the part that is used takes memory.
const INITIAL_HEAP_BYTES: usize = 2 << 20;

/// Grows the memory. The allocator then keeps it, whichever allocator it is.
pub(super) fn reserve() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(INITIAL_HEAP_BYTES)));
}

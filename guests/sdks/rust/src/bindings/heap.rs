//! An initial heap for `wasm32-unknown-unknown`, whose allocator ignores the linker's.
//!
//! A node cannot reuse an instance whose memory has grown during a call, and without a heap every call would grow it.

/// As much as new projects get from the linker on other targets. Only the part that is used takes memory.
const INITIAL_HEAP_BYTES: usize = 2 << 20;

/// A component runs the export of this name when it starts. The allocator then keeps the memory, whichever it is.
#[unsafe(no_mangle)]
extern "C" fn _initialize() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(INITIAL_HEAP_BYTES)));
}

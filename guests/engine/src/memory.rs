//! The linear memory, which the host copies after loading and restores for each call.
#![allow(unsafe_code)]

use core::arch::wasm32::{memory_grow, memory_size};

/// The free heap that a call starts with, in bytes. A call that needs more grows the memory, and its instance cannot be
/// rolled back.
const FREE_HEAP_BYTES: usize = 3 << 20;

const PAGE_BYTES: usize = 64 << 10;

/// Grows the heap without writing to it.
pub(crate) fn reserve_heap() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(FREE_HEAP_BYTES)));
}

/// `interpreter.memory`. It is exported by hand, because no slice can begin at address zero.
#[unsafe(export_name = "zraft:script/interpreter@0.1.0#memory")]
extern "C" fn memory(pages: usize) -> *const [usize; 2] {
    /// The address and the length of the result.
    static mut LIST: [usize; 2] = [0; 2];

    memory_grow::<0>(pages.saturating_sub(memory_size::<0>()));
    let list = &raw mut LIST;
    // SAFETY: there is one thread, and no reference to the list exists.
    unsafe { list.write([0, memory_size::<0>() * PAGE_BYTES]) };
    list
}

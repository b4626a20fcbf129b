//! An allocator that suits backends. Each call frees about the same small blocks that the next one needs.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::ptr;

/// Blocks up to this size are reused.
const MAX_SMALL_BYTES: usize = 256;

/// So the spare blocks hold at most a quarter of a MiB.
const SPARES_PER_SIZE: usize = 7;

/// Spare blocks have this alignment, which suits nearly all types.
const SPARE_ALIGNMENT: usize = 8;

/// Clearing a larger block could touch pages that its owner has never used.
const MAX_CLEARED_BYTES: usize = 64 << 10;

thread_local! {
    static SPARES: [Spares; MAX_SMALL_BYTES] = const { [const { Spares::new() }; MAX_SMALL_BYTES] };
}

/// The standard allocator, with a few spare blocks of each small size in front of it. It clears the blocks of up to 64 KiB
/// that it does not keep as spares, so snapshots compress better and hold less of what was deleted.
///
/// `#[derive(Backend)]` installs it. Another backend can do so itself:
///
/// ```
/// #[cfg(target_arch = "wasm32")]
/// #[global_allocator]
/// static ALLOCATOR: zraft_backend::Allocator = zraft_backend::Allocator::new();
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Allocator;

impl Allocator {
    /// Returns the allocator. All its values share the same spare blocks.
    #[must_use]
    pub const fn new() -> Self {
        Self
    }
}

/// The spare blocks of one size. Sizes are not rounded, so a state takes no more memory than without them.
struct Spares {
    count: Cell<usize>,
    blocks: [Cell<*mut u8>; SPARES_PER_SIZE],
}

impl Spares {
    const fn new() -> Self {
        Self { count: Cell::new(0), blocks: [const { Cell::new(ptr::null_mut()) }; SPARES_PER_SIZE] }
    }

    fn pop(&self) -> Option<*mut u8> {
        let last = self.count.get().checked_sub(1)?;
        self.count.set(last);
        self.blocks.get(last).map(Cell::get)
    }

    /// Returns `None` if there are enough.
    fn push(&self, block: *mut u8) -> Option<()> {
        let count = self.count.get();
        self.blocks.get(count)?.set(block);
        self.count.set(count + 1);
        Some(())
    }
}

fn is_small(layout: Layout) -> bool {
    layout.size() <= MAX_SMALL_BYTES && layout.align() <= SPARE_ALIGNMENT
}

/// The layout with which a block is taken from the standard allocator, and returned to it.
fn underlying(layout: Layout) -> Layout {
    if is_small(layout) {
        Layout::from_size_align(layout.size().max(SPARE_ALIGNMENT), SPARE_ALIGNMENT).unwrap_or(layout)
    } else {
        layout
    }
}

#[inline]
fn with_spares<T>(layout: Layout, work: impl FnOnce(&Spares) -> Option<T>) -> Option<T> {
    if !is_small(layout) {
        return None;
    }
    SPARES.with(|spares| work(spares.get(layout.size().wrapping_sub(1))?))
}

// SAFETY: every block comes from `System` with its underlying layout, and goes back with the same. That layout is equal for
// all small blocks of one size, so a spare can stand for any of them. A spare is in one list once, and belongs to nobody.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has passed a size other than zero.
        with_spares(layout, Spares::pop).unwrap_or_else(|| unsafe { System.alloc(underlying(layout)) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above. `System` knows which memory is fresh, and leaves it untouched.
        unsafe { System.alloc_zeroed(underlying(layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if with_spares(layout, |spares| spares.push(block)).is_none() {
            // SAFETY: the caller has given up the block.
            unsafe { release(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size is valid for this alignment, and that it owns the block.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(new_bytes, layout.align());
            if layout.size() > MAX_CLEARED_BYTES && !is_small(new_layout) {
                return System.realloc(block, layout, new_bytes);
            }

            let moved = self.alloc(new_layout);
            if !moved.is_null() {
                ptr::copy_nonoverlapping(block, moved, layout.size().min(new_bytes));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

/// Returns a block to the standard allocator.
///
/// # Safety
/// [`Allocator`] has allocated it with this layout, and it is not used again.
#[inline(never)]
unsafe fn release(block: *mut u8, layout: Layout) {
    // SAFETY: see above.
    unsafe {
        if layout.size() <= MAX_CLEARED_BYTES {
            block.write_bytes(0, layout.size());
        }
        // Otherwise the compiler would drop the writes to a block that is about to be freed.
        System.dealloc(black_box(block), underlying(layout));
    }
}

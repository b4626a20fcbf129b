//! A copy of a linear memory. Pages of zeros take no room, neither here nor in the memory that it is written to.

use std::io;

use crate::sys::mapping::{HUGE_PAGE_BYTES, Mapping, prefault};

/// The size of a page of WebAssembly.
pub(super) const WASM_PAGE_BYTES: usize = 64 << 10;

/// The unit of copying: the smallest page of any system.
const PAGE_BYTES: usize = 4 << 10;

/// A copy consists of mappings of this size, so that it can grow and shrink. Only their written parts are resident.
const SEGMENT_BYTES: usize = 16 << 20;
const PAGES_PER_SEGMENT: usize = SEGMENT_BYTES / PAGE_BYTES;

const PAGES_PER_HUGE_PAGE: usize = HUGE_PAGE_BYTES / PAGE_BYTES;

/// If this many pages of a huge page are in use, its zeros are copied too. That is faster than faults of small pages.
const MIN_DENSE_PAGES: usize = PAGES_PER_HUGE_PAGE * 3 / 4;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

#[derive(Default)]
pub(super) struct Pages {
    /// The size of the memory. No more than this is resident in `segments`.
    size_bytes: usize,
    /// The pages that were copied, in order. All others are zero.
    numbers: Vec<usize>,
    /// Their contents, without gaps.
    segments: Vec<Mapping>,
}

impl Pages {
    /// Copies a memory, into the segments of `outdated` as far as they reach.
    pub(super) fn of(memory: &[u8], outdated: Self) -> io::Result<Self> {
        let (pages, _) = memory.as_chunks::<PAGE_BYTES>();
        let numbers = numbers_to_copy(pages);

        let mut segments = outdated.segments;
        if outdated.size_bytes > memory.len() {
            segments.truncate(memory.len() / SEGMENT_BYTES);
        }
        segments.truncate(numbers.len().div_ceil(PAGES_PER_SEGMENT));

        for (position, numbers) in numbers.chunks(PAGES_PER_SEGMENT).enumerate() {
            if position == segments.len() {
                let mut segment = Mapping::new(SEGMENT_BYTES)?;
                prefault(&mut segment[..numbers.len() * PAGE_BYTES]);
                segments.push(segment);
            }
            for (copy, number) in segments[position].chunks_mut(PAGE_BYTES).zip(numbers) {
                copy.copy_from_slice(&pages[*number]);
            }
        }
        Ok(Self { size_bytes: memory.len(), numbers, segments })
    }

    /// Copies the page of WebAssembly with this number.
    pub(super) fn read_page(&self, wasm_number: usize, target: &mut [u8]) {
        let first = wasm_number * (WASM_PAGE_BYTES / PAGE_BYTES);
        let mut position = self.numbers.partition_point(|number| *number < first);
        for (number, page) in (first..).zip(target.chunks_mut(PAGE_BYTES)) {
            if self.numbers.get(position) == Some(&number) {
                let segment = &self.segments[position / PAGES_PER_SEGMENT];
                page.copy_from_slice(&segment[position % PAGES_PER_SEGMENT * PAGE_BYTES..][..PAGE_BYTES]);
                position += 1;
            } else {
                page.fill(0);
            }
        }
    }

    /// Overwrites a memory of the same size, which is zero beyond its first `initial_bytes`.
    pub(super) fn write(&self, memory: &mut [u8], initial_bytes: usize) {
        let (pages, _) = memory.as_chunks_mut::<PAGE_BYTES>();
        let mut copies = self.segments.iter().flat_map(|segment| segment.chunks(PAGE_BYTES));
        let mut next_copy = || copies.next().expect("the segments hold a page for each number");
        let initial_pages = initial_bytes / PAGE_BYTES;
        let (initial, grown) = self.numbers.split_at(self.numbers.partition_point(|number| *number < initial_pages));

        // Instances share the component's data until they write to it.
        for (number, page) in pages[..initial_pages].iter_mut().enumerate() {
            let copy = if initial.binary_search(&number).is_ok() { next_copy() } else { &ZEROS };
            if page != copy {
                page.copy_from_slice(copy);
            }
        }

        for run in grown.chunk_by(|number, next| number + 1 == *next) {
            let pages = &mut pages[run[0]..][..run.len()];
            prefault(pages.as_flattened_mut());
            for page in pages {
                page.copy_from_slice(next_copy());
            }
        }
    }
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(PAGE_BYTES).all(|page| page == ZEROS)
}

/// Overwrites a page of WebAssembly, and leaves those of its parts alone that stay the same: zeros then take no room, and
/// instances keep sharing the component's data. If the target `is_new`, it is known to be zero and is not read.
pub(super) fn write_page(contents: &[u8], target: &mut [u8], is_new: bool) {
    if is_new && !contents.chunks(PAGE_BYTES).any(is_zero) {
        prefault(target);
    }
    for (part, target) in contents.chunks(PAGE_BYTES).zip(target.chunks_mut(PAGE_BYTES)) {
        let before = if is_new { &ZEROS[..] } else { &*target };
        if part != before {
            target.copy_from_slice(part);
        }
    }
}

fn numbers_to_copy(pages: &[[u8; PAGE_BYTES]]) -> Vec<usize> {
    let mut numbers = Vec::new();
    for first in (0..pages.len()).step_by(PAGES_PER_HUGE_PAGE) {
        let block = first..pages.len().min(first + PAGES_PER_HUGE_PAGE);
        let used: Vec<_> = block.clone().filter(|number| pages[*number] != ZEROS).take(MIN_DENSE_PAGES).collect();
        if used.len() == MIN_DENSE_PAGES {
            numbers.extend(block);
        } else {
            numbers.extend(used);
        }
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_copy_holds_only_the_pages_of_its_own_memory() {
        let mut pages = Pages::default();
        // The number of pages, the distance between those in use, and the segments that they need.
        for (count, stride, segments) in [(32, 1, 1), (9_000, 1, 3), (9_000, 2, 2), (5_000, 1, 2), (48, 7, 1)] {
            let mut memory = vec![0; count * PAGE_BYTES];
            for (number, page) in memory.chunks_mut(PAGE_BYTES).enumerate().step_by(stride) {
                page[(number + count) % PAGE_BYTES] = stride as u8;
            }
            pages = Pages::of(&memory, pages).unwrap();
            assert_eq!((pages.numbers.len(), pages.segments.len()), (count.div_ceil(stride), segments));

            let mut written = vec![0; memory.len()];
            written[..16 * PAGE_BYTES].fill(9);
            pages.write(&mut written, 16 * PAGE_BYTES);
            assert!(written == memory, "{count} pages, {stride} apart");
        }
    }
}

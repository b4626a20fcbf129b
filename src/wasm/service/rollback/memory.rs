//! Finds the pages of a memory that calls have written, and restores them.
//!
//! A memory is a private mapping, of zeros or of the component's data. The kernel gives the process its own copy of a
//! page at the first write, so the pages with such a copy include all that were ever written, by the guest or by the
//! host. Restored pages keep their copy, since a page fault costs twenty times as much as copying a page.
//!
//! Asking the kernel for these pages takes longer than most calls, and is rarely necessary: a page gets its copy only
//! through a page fault of the thread that touches it. If that thread has had no fault, the set is unchanged.

use std::cell::Cell;
use std::io;

use super::image::Image;
use crate::sys::memory::{PageMap, forbid_huge_pages, page_faults_of_thread};

/// The pages of one memory that might differ from its image.
pub(super) struct WrittenPages {
    /// `None` until the kernel has been asked.
    numbers: Option<Vec<usize>>,
}

impl WrittenPages {
    /// Begins to track a memory.
    pub(super) fn track(memory: &[u8]) -> io::Result<Self> {
        // The kernel can merge pages into a huge page at any time. The other pages in it are then writable without a
        // fault.
        forbid_huge_pages(memory)?;
        Ok(Self { numbers: None })
    }

    /// Adds the pages that this thread has written since its last update of any memory. Returns the size of all written
    /// pages, in bytes.
    pub(super) fn update(&mut self, memory: &[u8], page_map: &PageMap) -> io::Result<usize> {
        if has_faulted()? || self.numbers.is_none() {
            self.numbers = Some(page_map.private_pages(memory)?);
        }
        Ok(self.numbers.as_ref().map_or(0, Vec::len) * page_map.page_bytes())
    }

    /// Copies the written pages back from the image.
    pub(super) fn restore(&self, memory: &mut [u8], image: &Image) {
        self.numbers.iter().flatten().for_each(|number| image.copy_page(*number, memory));
    }
}

/// Whether this thread has had a page fault since it last asked.
fn has_faulted() -> io::Result<bool> {
    thread_local! {
        static FAULTS: Cell<Option<u64>> = const { Cell::new(None) };
    }
    let faults = Some(page_faults_of_thread()?);
    Ok(FAULTS.replace(faults) != faults)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests cannot make the kernel merge pages, so this reads the flags of the mapping.
    #[test]
    #[ignore = "needs transparent huge pages"]
    fn a_tracked_memory_gets_no_huge_pages() {
        let buffer = vec![1_u8; 1 << 20];
        let memory = &buffer[buffer.as_ptr().align_offset(64 << 10)..][..128 << 10];
        WrittenPages::track(memory).unwrap();
        let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let contains_memory = |line: &str| {
            let mut bounds = line.split([' ', '-']).map(|bound| usize::from_str_radix(bound, 16).ok());
            Some((bounds.next()??..bounds.next()??).contains(&memory.as_ptr().addr()))
        };
        let mut lines = mappings.lines().skip_while(|line| contains_memory(line) != Some(true));
        let flags = lines.find(|line| line.starts_with("VmFlags:")).unwrap();
        assert!(flags.contains(" nh"), "{flags}");
    }
}

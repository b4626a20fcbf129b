//! Memory for large copies: it comes straight from the kernel, with as few page faults as possible.
#![allow(unsafe_code)]

use std::io;
use std::ops::{Deref, DerefMut};

use super::memory::forbid_huge_pages;

/// The size of a transparent huge page, where ordinary ones have 4 KiB.
pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Private bytes that begin as zeros. They are resident from their first write until this is dropped.
pub(crate) struct Mapping {
    start: *mut u8,
    length: usize,
}

// SAFETY: it owns its bytes, like a `Box<[u8]>`.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    pub(crate) fn new(length: usize) -> io::Result<Self> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANON;
        // SAFETY: the kernel chooses an address that is not in use.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), length, protection, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }

        let mapping = Self { start: start.cast(), length };
        // Otherwise some systems make a whole huge page resident for one byte.
        let _ = forbid_huge_pages(&mapping);
        Ok(mapping)
    }
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the bytes are initialized, and mapped until this is dropped.
        unsafe { std::slice::from_raw_parts(self.start, self.length) }
    }
}

impl DerefMut for Mapping {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above. They are writable, and reachable only through `self`.
        unsafe { std::slice::from_raw_parts_mut(self.start, self.length) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the range that `new` has mapped, and nothing borrows it any more.
        unsafe { libc::munmap(self.start.cast(), self.length) };
    }
}

/// Makes memory resident that is about to be written completely, in huge pages where whole ones fit. If the kernel
/// declines, the writes cause ordinary page faults.
#[cfg(target_os = "linux")]
pub(crate) fn prefault(memory: &mut [u8]) {
    let small_page_bytes = rustix::param::page_size();
    let _ = advise(whole_pages(memory, HUGE_PAGE_BYTES), libc::MADV_HUGEPAGE);
    // Each call keeps all other threads from mapping or growing memory, so it must be short.
    for part in whole_pages(memory, small_page_bytes).chunks_mut(HUGE_PAGE_BYTES) {
        let _ = advise(part, libc::MADV_POPULATE_WRITE);
    }
}

/// Moves the contents of a memory's whole huge page with this number into such a page. The kernel may decline, and does
/// before Linux 6.1, or if none of it is resident.
///
/// Returns the number to try next. After the kernel has searched for a free page in vain, which is slow, that is `None`.
#[cfg(target_os = "linux")]
pub(crate) fn collapse_huge_page(memory: &mut [u8], number: usize) -> Option<usize> {
    const MADV_COLLAPSE: libc::c_int = 25;
    // This advice would override the operator's choice.
    static IS_FORBIDDEN: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| huge_page_mode().contains("[never]"));

    if *IS_FORBIDDEN {
        return None;
    }
    let Some(page) = whole_pages(memory, HUGE_PAGE_BYTES).chunks_mut(HUGE_PAGE_BYTES).nth(number) else {
        // The memory may still grow that far.
        return Some(number);
    };
    let has_found_none = advise(page, MADV_COLLAPSE).is_err_and(|error| error.kind() == io::ErrorKind::OutOfMemory);
    (!has_found_none).then_some(number + 1)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn collapse_huge_page(_memory: &mut [u8], _number: usize) -> Option<usize> {
    None
}

#[cfg(target_os = "linux")]
fn huge_page_mode() -> String {
    std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default()
}

#[cfg(target_os = "linux")]
fn whole_pages(memory: &mut [u8], page_bytes: usize) -> &mut [u8] {
    let offset = memory.as_ptr().align_offset(page_bytes).min(memory.len());
    let length = (memory.len() - offset) / page_bytes * page_bytes;
    &mut memory[offset..][..length]
}

#[cfg(target_os = "linux")]
fn advise(pages: &mut [u8], advice: libc::c_int) -> io::Result<()> {
    // SAFETY: the range is borrowed, and no advice of this file changes contents or protections.
    let has_failed = !pages.is_empty() && unsafe { libc::madvise(pages.as_mut_ptr().cast(), pages.len(), advice) } != 0;
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn prefault(_memory: &mut [u8]) {}

/// Lets [`prefault`] have huge pages in a process whose allocator has turned them off. Other memory still gets none.
#[cfg(target_os = "linux")]
pub(crate) fn allow_requested_huge_pages() {
    const NONE: libc::c_ulong = 0;
    /// `PR_THP_DISABLE_EXCEPT_ADVISED`, which needs Linux 6.18.
    const EXCEPT_ADVISED: libc::c_ulong = 1 << 1;

    // In this mode every kernel gives them only on request.
    let (disable, flags) = if huge_page_mode().contains("[madvise]") { (NONE, NONE) } else { (1, EXCEPT_ADVISED) };
    // SAFETY: these requests take only integers, and affect only the size of later pages.
    unsafe {
        if libc::prctl(libc::PR_GET_THP_DISABLE, NONE, NONE, NONE, NONE) == 1 {
            libc::prctl(libc::PR_SET_THP_DISABLE, disable, flags, NONE, NONE);
        }
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn allow_requested_huge_pages() {}

//! The pages of this process: which of them were written, and copy-on-write mappings. Only Linux reports the former.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

/// The flags of an entry of the page map. See `Documentation/admin-guide/mm/pagemap.rst` in Linux.
const PRESENT: u64 = 1 << 63;
const SWAPPED: u64 = 1 << 62;
const OF_FILE: u64 = 1 << 61;

/// The number of entries that are read at a time. They cover 2 MiB of small pages.
const ENTRIES_PER_READ: usize = 512;

/// The kernel's table of this process's pages. Unlike the request `PAGEMAP_SCAN`, which needs Linux 6.7, reading it
/// works on every kernel.
pub(crate) struct PageMap {
    file: File,
    page_bytes: usize,
}

impl PageMap {
    pub(crate) const PATH: &str = "/proc/self/pagemap";

    pub(crate) fn open() -> io::Result<Self> {
        Ok(Self { file: File::open(Self::PATH)?, page_bytes: rustix::param::page_size() })
    }

    pub(crate) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// Returns the numbers of the pages that are mapped and are not those of a file, whether they are in memory or in
    /// swap. That includes pages of zeros that were only read.
    pub(crate) fn private_pages(&self, memory: &[u8]) -> io::Result<Vec<usize>> {
        let address = memory.as_ptr().addr();
        if !address.is_multiple_of(self.page_bytes) || !memory.len().is_multiple_of(self.page_bytes) {
            return Err(io::Error::other("the memory does not consist of whole pages"));
        }
        let (first, count) = (address / self.page_bytes, memory.len() / self.page_bytes);
        let mut buffer = [[0; size_of::<u64>()]; ENTRIES_PER_READ];
        let mut private = Vec::new();
        for start in (0..count).step_by(ENTRIES_PER_READ) {
            let entries = &mut buffer[..ENTRIES_PER_READ.min(count - start)];
            self.file.read_exact_at(entries.as_flattened_mut(), ((first + start) * size_of::<u64>()) as u64)?;
            let numbered = (start..).zip(entries.iter().map(|entry| u64::from_ne_bytes(*entry)));
            private.extend(numbered.filter(|(_, entry)| is_private(*entry)).map(|(number, _)| number));
        }
        Ok(private)
    }
}

fn is_private(entry: u64) -> bool {
    entry & (PRESENT | SWAPPED) != 0 && entry & OF_FILE == 0
}

/// The number of page faults that this thread has had.
#[cfg(target_os = "linux")]
pub(crate) fn page_faults_of_thread() -> io::Result<u64> {
    usage_of_thread().map(|usage| (usage.ru_minflt as u64).wrapping_add(usage.ru_majflt as u64))
}

/// The number of bytes that this thread has read from disks, because the page cache lacked them.
#[cfg(target_os = "linux")]
pub(crate) fn bytes_read_by_thread() -> io::Result<u64> {
    const BLOCK_BYTES: u64 = 512;
    usage_of_thread().map(|usage| usage.ru_inblock as u64 * BLOCK_BYTES)
}

#[cfg(target_os = "linux")]
fn usage_of_thread() -> io::Result<libc::rusage> {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the pointer is valid for a `rusage`, and the kernel writes nothing else.
    if unsafe { libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: a `rusage` consists of integers, and all of them were zeroed or written.
    Ok(unsafe { usage.assume_init() })
}

/// Keeps the kernel from backing a memory with transparent huge pages. The memory must begin at a page.
#[cfg(target_os = "linux")]
pub(crate) fn forbid_huge_pages(memory: &[u8]) -> io::Result<()> {
    // SAFETY: this advice changes neither the contents nor the protection of any page.
    if unsafe { libc::madvise(memory.as_ptr().cast_mut().cast(), memory.len(), libc::MADV_NOHUGEPAGE) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // A kernel without transparent huge pages does not know the advice.
    if error.raw_os_error() == Some(libc::EINVAL) { Ok(()) } else { Err(error) }
}

/// Whole pages, with which many memories can start.
pub(crate) enum SharedPages {
    /// In a file without a name, which the memories map.
    Mapped { file: File, length: usize },
    /// Where the system has no such files, each memory gets a copy.
    Copied(Vec<u8>),
}

impl SharedPages {
    pub(crate) fn new(bytes: &[u8]) -> io::Result<Self> {
        let Ok(file) = create_memory_file() else { return Ok(Self::Copied(bytes.to_vec())) };
        file.write_all_at(bytes, 0)?;
        Ok(Self::Mapped { file, length: bytes.len() })
    }

    /// Replaces the start of a memory with a copy-on-write mapping of these pages, or with a copy. The memory must be a
    /// mapping that its owner unmaps after use, as wasmtime does outside its pool.
    pub(crate) fn map_over(&self, memory: &mut [u8]) -> io::Result<()> {
        match self {
            Self::Mapped { file, length } => {
                map_privately(file, memory.get_mut(..*length).ok_or(io::ErrorKind::InvalidInput)?)
            }
            Self::Copied(bytes) => {
                memory.get_mut(..bytes.len()).ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(bytes);
                Ok(())
            }
        }
    }
}

fn map_privately(file: &File, range: &mut [u8]) -> io::Result<()> {
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_FIXED;
    // SAFETY: the range is borrowed exclusively, and stays readable and writable, so this acts like a write. The kernel
    // refuses an address that is not that of a page. The file never changes, and is as long as the range. The owner of
    // the memory unmaps it after use, and this mapping with it.
    let mapped = unsafe { libc::mmap(range.as_mut_ptr().cast(), range.len(), protection, flags, file.as_raw_fd(), 0) };
    if mapped == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(target_os = "linux")]
fn create_memory_file() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("zraft-script", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn create_memory_file() -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn page_faults_of_thread() -> io::Result<u64> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn bytes_read_by_thread() -> io::Result<u64> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn forbid_huge_pages(_memory: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests cannot make the kernel swap.
    #[test]
    fn a_page_in_swap_is_private() {
        let entries = [0, PRESENT, SWAPPED, PRESENT | OF_FILE, SWAPPED | OF_FILE];
        assert_eq!(entries.map(is_private), [false, true, true, false, false]);
    }
}

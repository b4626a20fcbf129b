//! Direct I/O (`O_DIRECT`), which bypasses the OS page cache.
//!
//! Blocks that are synced immediately and never read gain nothing from the cache, and each sync has to search the cache
//! for them. Without it, three nodes that commit to one disk spend a quarter less time waiting. If the file system does
//! not support direct I/O, or a write does not cover whole blocks, the write goes through the cache as usual. The
//! device's block size is not known in advance, so once it rejects a write, all further writes go through the cache.
//!
//! A wrapper that tracks writes must be layered above this one, because there are two file handles below it.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use super::forward::forward_locks;
use crate::sys::files::{open_direct, write_all_at};
use crate::util::fault_injection::{self, Bug};

/// Writes bypass the cache if their offset, length and memory address are multiples of this.
pub(in crate::store) const BLOCK_BYTES: usize = 4096;

/// No device requires a larger alignment.
const MAX_ALIGNMENT_BYTES: usize = 64 << 10;

/// A file whose writes bypass the page cache where possible.
#[derive(Debug)]
pub(super) struct DirectIoFile {
    storage: FileBackend,
    /// The same file, opened for direct I/O.
    direct: Option<File>,
    /// How the direct file is written. Tests replace it to simulate devices with other block sizes.
    write_all_at: fn(&File, u64, &[u8]) -> io::Result<()>,
    is_refused: AtomicBool,
}

impl DirectIoFile {
    /// `storage` is the file at `path`.
    pub(super) fn new(storage: FileBackend, path: &Path) -> Self {
        let direct = open_direct(path, OpenOptions::new().write(true)).ok();
        // The loop devices of tests have no write cache, so a direct write would be durable without its sync.
        let is_refused = AtomicBool::new(fault_injection::is_injected(Bug::AckBeforeFsync));
        Self { storage, direct, write_all_at, is_refused }
    }

    /// Writes with direct I/O. Returns false if that is not possible.
    fn write_direct(&self, offset: u64, data: &[u8]) -> io::Result<bool> {
        let is_whole = offset.is_multiple_of(BLOCK_BYTES as u64)
            && data.len().is_multiple_of(BLOCK_BYTES)
            && data.as_ptr().addr().is_multiple_of(BLOCK_BYTES);
        let is_allowed = is_whole && !self.is_refused.load(Ordering::Relaxed);
        let Some(file) = self.direct.as_ref().filter(|_| is_allowed) else { return Ok(false) };
        match (self.write_all_at)(file, offset, data) {
            // The device has larger blocks, or the file system does not support direct writes.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.is_refused.store(true, Ordering::Relaxed);
                Ok(false)
            }
            written => written.map(|()| true),
        }
    }
}

/// Reads whole blocks of a file, bypassing the page cache where possible.
pub(in crate::store) struct UncachedReader {
    cached: File,
    /// The same file, opened for direct I/O. `None` once direct I/O has been rejected.
    direct: Option<File>,
    size_bytes: u64,
}

impl UncachedReader {
    pub(in crate::store) fn open(path: &Path) -> io::Result<Self> {
        let cached = File::open(path)?;
        let direct = open_direct(path, OpenOptions::new().read(true)).ok();
        Ok(Self { size_bytes: cached.metadata()?.len(), cached, direct })
    }

    pub(in crate::store) fn read(&mut self, offset: u64, size_bytes: u64) -> io::Result<Vec<u8>> {
        debug_assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "a read begins at the start of a block");
        debug_assert!(size_bytes.is_multiple_of(BLOCK_BYTES as u64), "a read covers whole blocks");

        if offset + size_bytes > self.size_bytes {
            // The file may have grown.
            self.size_bytes = self.cached.metadata()?.len();
        }
        if offset + size_bytes > self.size_bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        // Direct I/O needs an aligned address, so the buffer has a block to spare.
        let mut memory = vec![0; size_bytes as usize + BLOCK_BYTES];
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        memory.truncate(start + size_bytes as usize);

        let mut read =
            |mut file: &File| file.seek(SeekFrom::Start(offset)).and_then(|_| file.read_exact(&mut memory[start..]));
        match self.direct.as_ref().map(&mut read) {
            Some(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => {
                self.direct = None;
                read(&self.cached)?;
            }
            Some(result) => result?,
            None => read(&self.cached)?,
        }

        memory.drain(..start);
        Ok(memory)
    }
}

/// Reads the first bytes of a file with direct I/O. Returns the number of bytes read.
pub(super) fn read_first(path: &Path, out: &mut [u8]) -> io::Result<usize> {
    let mut file = open_direct(path, OpenOptions::new().read(true))?;
    let mut memory = vec![0; 2 * MAX_ALIGNMENT_BYTES];
    let start = memory.as_ptr().align_offset(MAX_ALIGNMENT_BYTES);
    let count = file.read(&mut memory[start..start + MAX_ALIGNMENT_BYTES])?.min(out.len());
    out[..count].copy_from_slice(&memory[start..start + count]);
    Ok(count)
}

impl StorageBackend for DirectIoFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.storage.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.storage.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.storage.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.write_direct(offset, data)? { Ok(()) } else { self.storage.write(offset, data) }
    }

    fn close(&self) -> Result<(), BackendError> {
        self.storage.close()
    }

    forward_locks!(storage);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::disk::file_system::open_file;
    use crate::store::disk::preallocation::Preallocated;

    /// A device that accepts only writes that are aligned to its own block size.
    fn write_blocks<const BYTES: usize>(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
        let is_whole = offset.is_multiple_of(BYTES as u64)
            && data.len().is_multiple_of(BYTES)
            && data.as_ptr().addr().is_multiple_of(BYTES);
        if is_whole { write_all_at(file, offset, data) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    #[test]
    fn direct_and_cached_writes_make_one_file_for_every_block_size() {
        for write_all_at in [write_blocks::<512>, write_blocks::<4096>, write_blocks::<16_384>] {
            let dir = tempfile::TempDir::new().unwrap();
            let path = dir.path().join("file");
            let direct = DirectIoFile { write_all_at, ..DirectIoFile::new(open_file(&path).unwrap(), &path) };
            let file = Preallocated::new(direct);
            let mut expected = vec![0; 1 << 20];
            file.set_len(expected.len() as u64).unwrap();

            let memory: Vec<_> = (0..16 * BLOCK_BYTES).map(|at| (at % 251) as u8 + 1).collect();
            let start = memory.as_ptr().align_offset(4 * BLOCK_BYTES);
            // A write that every device accepts, a block that some refuse, a part of a block, blocks at an unaligned
            // address, and the first again.
            let writes = [
                (0, start, 8 * BLOCK_BYTES),
                (8 * BLOCK_BYTES, start, BLOCK_BYTES),
                (100, start + 7, 50),
                (2 * BLOCK_BYTES, start + 1, 2 * BLOCK_BYTES),
                (0, start, 4 * BLOCK_BYTES),
            ];

            for (offset, from, size) in writes {
                let data = &memory[from..from + size];
                file.write(offset as u64, data).unwrap();
                file.sync_data().unwrap();
                expected[offset..offset + size].copy_from_slice(data);
                assert!(std::fs::read(&path).unwrap() == expected, "after the write at {offset}");
            }
        }
    }
}

//! Read-only access to a redb file.
//!
//! redb repairs a database after a crash before it allows reads, and it only verifies every page if it can write. This
//! wrapper lets it: reads come from the file, and writes stay in memory and are discarded at the end.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};

/// The size of the blocks in which writes are kept.
const BLOCK_BYTES: u64 = 4096;

/// Maximum size of the writes kept in memory, in bytes. A repair writes the map of free pages, which is about a
/// ten-thousandth of the file.
const MAX_KEPT_BYTES: u64 = 512 << 20;

/// A file, and the blocks that would have been written to it.
#[derive(Debug)]
pub(in crate::store) struct CopyOnWriteFile<B> {
    file: B,
    kept: Mutex<WrittenBlocks>,
}

#[derive(Debug)]
struct WrittenBlocks {
    len: u64,
    /// Length of the file's prefix that is still valid. Truncated bytes read as zeros if the file grows again.
    file_len: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl<B: StorageBackend> CopyOnWriteFile<B> {
    pub(in crate::store) fn new(file: B) -> io::Result<Self> {
        let len = file.len()?;
        Ok(Self { file, kept: Mutex::new(WrittenBlocks { len, file_len: len, blocks: BTreeMap::new() }) })
    }

    /// Reads from the file, with zeros beyond its end.
    fn read_file(&self, file_len: u64, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let there = file_len.saturating_sub(offset).min(out.len() as u64) as usize;
        let (there, behind) = out.split_at_mut(there);
        behind.fill(0);
        if there.is_empty() { Ok(()) } else { self.file.read(offset, there) }
    }

    fn lock(&self) -> MutexGuard<'_, WrittenBlocks> {
        // The file is not used after a panic.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Intersects a block with the byte range at `offset`. Returns the start of the intersection within the range, its
/// start within the block, and its length.
fn overlap(block: u64, offset: u64, length: usize) -> (usize, usize, usize) {
    let start = block * BLOCK_BYTES;
    let from = offset.max(start);
    let to = (offset + length as u64).min(start + BLOCK_BYTES);
    ((from - offset) as usize, (from - start) as usize, (to - from) as usize)
}

fn blocks_of(offset: u64, length: usize) -> std::ops::Range<u64> {
    offset / BLOCK_BYTES..(offset + length as u64).div_ceil(BLOCK_BYTES)
}

fn check_end(kept: &WrittenBlocks, offset: u64, length: usize) -> io::Result<()> {
    let end = offset.checked_add(length as u64).filter(|end| *end <= kept.len);
    end.map(drop).ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "it is cut short"))
}

impl<B: StorageBackend> StorageBackend for CopyOnWriteFile<B> {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let kept = self.lock();
        check_end(&kept, offset, out.len())?;
        self.read_file(kept.file_len, offset, out)?;
        for (block, bytes) in kept.blocks.range(blocks_of(offset, out.len())) {
            let (to, from, length) = overlap(*block, offset, out.len());
            out[to..to + length].copy_from_slice(&bytes[from..from + length]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut kept = self.lock();
        if len < kept.len {
            kept.file_len = kept.file_len.min(len);
            kept.blocks.split_off(&len.div_ceil(BLOCK_BYTES));
            if let Some(last) = kept.blocks.get_mut(&(len / BLOCK_BYTES)) {
                last[(len % BLOCK_BYTES) as usize..].fill(0);
            }
        }
        kept.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut kept = self.lock();
        check_end(&kept, offset, data.len())?;
        for block in blocks_of(offset, data.len()) {
            if !kept.blocks.contains_key(&block) {
                if kept.blocks.len() as u64 * BLOCK_BYTES >= MAX_KEPT_BYTES {
                    let reason = format!("its repair would write more than {MAX_KEPT_BYTES} bytes");
                    return Err(io::Error::other(reason).into());
                }
                let mut bytes = vec![0; BLOCK_BYTES as usize];
                self.read_file(kept.file_len, block * BLOCK_BYTES, &mut bytes)?;
                kept.blocks.insert(block, bytes);
            }
            let bytes = kept.blocks.get_mut(&block).expect("it was just put there");
            let (from, to, length) = overlap(block, offset, data.len());
            bytes[to..to + length].copy_from_slice(&data[from..from + length]);
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    // The file is open read-only, so it can only take shared locks. They are enough to lock out a node.

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    use super::*;

    const FILE_BYTES: usize = 3 * BLOCK_BYTES as usize + 100;

    #[derive(Clone, Debug)]
    enum Step {
        Write(u64, Vec<u8>),
        SetLen(u64),
        Read(u64, usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        let offset = 0..5 * BLOCK_BYTES;
        // A strategy for each byte would take most of the test's time. The period is no divisor of a block.
        let pattern = prop::collection::vec(1..=255_u8, 13);
        let data = (pattern, 1..3 * BLOCK_BYTES as usize)
            .prop_map(|(pattern, length)| pattern.repeat(length.div_ceil(pattern.len()))[..length].to_vec());
        prop_oneof![
            (offset.clone(), data).prop_map(|(offset, data)| Step::Write(offset, data)),
            offset.clone().prop_map(Step::SetLen),
            (offset, 0..4 * BLOCK_BYTES as usize).prop_map(|(offset, length)| Step::Read(offset, length)),
        ]
    }

    proptest! {
        #[test]
        fn it_reads_like_a_file_that_was_written_and_leaves_the_file(steps in prop::collection::vec(step(), 1..30)) {
            let mut original = Vec::from_iter(0..251_u8).repeat(FILE_BYTES.div_ceil(251));
            original.truncate(FILE_BYTES);
            let file = InMemoryBackend::new();
            file.set_len(FILE_BYTES as u64).unwrap();
            StorageBackend::write(&file, 0, &original).unwrap();
            let overlay = CopyOnWriteFile::new(file).unwrap();

            let mut expected = original.clone();
            for step in steps {
                match step {
                    Step::Write(offset, data) => {
                        let place = expected.get_mut(offset as usize..offset as usize + data.len());
                        prop_assert_eq!(overlay.write(offset, &data).is_ok(), place.is_some());
                        if let Some(place) = place {
                            place.copy_from_slice(&data);
                        }
                    }
                    Step::SetLen(len) => {
                        overlay.set_len(len).unwrap();
                        expected.resize(len as usize, 0);
                    }
                    Step::Read(offset, length) => {
                        let mut out = vec![9; length];
                        let place = expected.get(offset as usize..offset as usize + length);
                        prop_assert_eq!(overlay.read(offset, &mut out).is_ok(), place.is_some());
                        if let Some(place) = place {
                            prop_assert_eq!(&out, place);
                        }
                    }
                }
                prop_assert_eq!(overlay.len().unwrap(), expected.len() as u64);
            }

            let mut after = vec![0; FILE_BYTES];
            StorageBackend::read(&overlay.file, 0, &mut after).unwrap();
            prop_assert_eq!(after, original);
        }
    }
}

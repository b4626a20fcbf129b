//! Holds the chunks of a state for a while, so that the instance that has written them and the one that reads them
//! need not fit into memory together.

use std::io::{self, BufRead, BufReader, Read, Seek as _, SeekFrom, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tempfile::SpooledTempFile;
use twox_hash::XxHash3_128;

use crate::backend_state::Edit;
use crate::machine::Machine;
use crate::store::Snapshots;

/// A larger state moves to a file without a name.
const MAX_BYTES_IN_MEMORY: usize = 4 << 20;

const READ_BYTES: usize = 64 << 10;

/// Where large states are spooled.
pub(crate) struct Scratch {
    directory: PathBuf,
    /// What its spools may still take of the disk, together.
    room_bytes: Arc<AtomicU64>,
}

impl Scratch {
    pub(crate) fn new(directory: PathBuf, free_bytes: u64) -> Self {
        // Logs grow meanwhile.
        Self { directory, room_bytes: Arc::new(AtomicU64::new(free_bytes / 10 * 9)) }
    }

    /// Leaves `reserved_bytes` of that disk free.
    pub(crate) fn beside(snapshots: &Snapshots, reserved_bytes: u64) -> Self {
        Self::new(snapshots.root().to_owned(), snapshots.free_bytes().unwrap_or(0).saturating_sub(reserved_bytes))
    }
}

pub(crate) struct Spool {
    file: SpooledTempFile,
    chunk_sizes: Vec<usize>,
    size_bytes: u64,
    room_bytes: Arc<AtomicU64>,
    hasher: XxHash3_128,
}

impl Spool {
    pub(crate) fn new(scratch: &Scratch) -> Self {
        let room_bytes = Arc::clone(&scratch.room_bytes);
        let file = SpooledTempFile::new_in(MAX_BYTES_IN_MEMORY, &scratch.directory);
        Self { file, chunk_sizes: Vec::new(), size_bytes: 0, room_bytes, hasher: XxHash3_128::new() }
    }

    /// Appends a chunk. All of them must precede the first read.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        let size_bytes = self.size_bytes + chunk.len() as u64;
        let added_bytes = disk_bytes(size_bytes) - disk_bytes(self.size_bytes);
        // Only one thread uses a scratch.
        let room_bytes = self.room_bytes.load(Ordering::Relaxed).checked_sub(added_bytes);
        self.room_bytes.store(room_bytes.ok_or("the disk has too little room")?, Ordering::Relaxed);

        self.size_bytes = size_bytes;
        self.chunk_sizes.push(chunk.len());
        self.hasher.write(chunk);
        self.file.write_all(chunk).map_err(|error| error.to_string())
    }

    pub(super) fn has_same_bytes(&self, other: &Self) -> bool {
        self.hasher.finish_128() == other.hasher.finish_128()
    }

    pub(super) fn reader(&mut self) -> io::Result<impl BufRead> {
        self.file.rewind()?;
        Ok(BufReader::with_capacity(READ_BYTES, &mut self.file))
    }

    /// Returns the chunks as they were written.
    pub(crate) fn chunks(&mut self) -> io::Result<impl FnMut() -> Result<Option<Bytes>, String>> {
        self.file.rewind()?;
        let file = &mut self.file;
        let mut sizes = self.chunk_sizes.iter();
        Ok(move || sizes.next().map(|size| read_chunk(file, *size as u64)).transpose())
    }

    /// Returns the chunks of the state with an edit.
    pub(super) fn edited_chunks(&mut self, edit: Edit) -> impl FnMut() -> Result<Option<Bytes>, String> {
        let Edit { range, before, keeps_range, after } = edit;
        let kept = if keeps_range { range.clone() } else { 0..0 };
        // Each part is a range of the file, and the bytes that follow it. The last one comes first.
        let mut parts = vec![(range.end..self.size_bytes, Vec::new()), (kept, after), (0..range.start, before)];

        move || {
            while let Some((range, inserted)) = parts.last_mut() {
                if !range.is_empty() {
                    let size_bytes = (range.end - range.start).min(Machine::MAX_CHUNK_BYTES.into());
                    self.file.seek(SeekFrom::Start(range.start)).map_err(|error| error.to_string())?;
                    range.start += size_bytes;
                    return read_chunk(&mut self.file, size_bytes).map(Some);
                }

                let inserted = std::mem::take(inserted);
                parts.pop();
                if !inserted.is_empty() {
                    return Ok(Some(inserted.into()));
                }
            }
            Ok(None)
        }
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.room_bytes.fetch_add(disk_bytes(self.size_bytes), Ordering::Relaxed);
    }
}

/// How much of the disk a spool of this size takes.
fn disk_bytes(size_bytes: u64) -> u64 {
    if size_bytes > MAX_BYTES_IN_MEMORY as u64 { size_bytes } else { 0 }
}

fn read_chunk(file: &mut impl Read, size_bytes: u64) -> Result<Bytes, String> {
    let mut chunk = vec![0; size_bytes as usize];
    file.read_exact(&mut chunk).map_err(|error| error.to_string())?;
    Ok(chunk.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spools_share_the_room_of_their_disk_and_small_ones_need_none() {
        let scratch = Scratch::new(std::env::temp_dir(), 10 << 20);
        let filled = |size_mib: usize| {
            let mut spool = Spool::new(&scratch);
            spool.push(&vec![0; size_mib << 20]).map(|()| spool)
        };

        let first = filled(8).unwrap();
        assert!(filled(5).is_err() && filled(4).is_ok());
        drop(first);
        assert!(filled(8).is_ok());
    }
}

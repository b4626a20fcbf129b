//! Holds the chunks of a state for a while, so that the instance that has written them and the one that reads them
//! need not fit into memory together.

use std::io::{self, BufRead, BufReader, Read, Seek as _, SeekFrom, Write as _};
use std::path::PathBuf;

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
    pub(crate) directory: PathBuf,
    pub(crate) free_bytes: u64,
}

impl Scratch {
    pub(crate) fn beside(snapshots: &Snapshots) -> Self {
        Self { directory: snapshots.root().to_owned(), free_bytes: snapshots.free_bytes().unwrap_or(0) }
    }
}

pub(crate) struct Spool {
    file: SpooledTempFile,
    chunk_sizes: Vec<usize>,
    room_bytes: u64,
    hasher: XxHash3_128,
}

impl Spool {
    pub(crate) fn new(scratch: &Scratch) -> Self {
        // A trial has up to four states at a time, and other clusters share the disk.
        let room_bytes = (scratch.free_bytes / 5).max(MAX_BYTES_IN_MEMORY as u64);
        let file = SpooledTempFile::new_in(MAX_BYTES_IN_MEMORY, &scratch.directory);
        Self { file, chunk_sizes: Vec::new(), room_bytes, hasher: XxHash3_128::new() }
    }

    /// Appends a chunk. All of them must precede the first read.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.room_bytes = self.room_bytes.checked_sub(chunk.len() as u64).ok_or("the disk has too little room")?;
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
        let size_bytes = self.chunk_sizes.iter().map(|size| *size as u64).sum();
        let kept = if keeps_range { range.clone() } else { 0..0 };
        // Each part is a range of the file, and the bytes that follow it. The last one comes first.
        let mut parts = vec![(range.end..size_bytes, Vec::new()), (kept, after), (0..range.start, before)];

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

fn read_chunk(file: &mut impl Read, size_bytes: u64) -> Result<Bytes, String> {
    let mut chunk = vec![0; size_bytes as usize];
    file.read_exact(&mut chunk).map_err(|error| error.to_string())?;
    Ok(chunk.into())
}

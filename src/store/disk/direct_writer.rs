//! Writes a large file sequentially with direct I/O (`O_DIRECT`).
//!
//! With the page cache, a sync would send a large burst to the disk, and log syncs would queue behind it. Direct I/O
//! issues one small write at a time and evicts nothing that the node needs from the cache.

use std::io;
use std::path::Path;

use redb::StorageBackend;

use super::direct_io::{BLOCK_BYTES, DirectIoFile};
use super::file_system::open_file;

/// Size of each write, in bytes.
const STEP_BYTES: usize = 1 << 20;

/// Appends to an initially empty file. Falls back to the page cache if the file system does not support direct I/O.
#[derive(Debug)]
pub(in crate::store) struct DirectWriter {
    file: DirectIoFile,
    written_bytes: u64,
    /// Holds the next write from `start`, which is an aligned address. It never reallocates, so the alignment stays
    /// valid.
    buffer: Vec<u8>,
    start: usize,
}

impl DirectWriter {
    pub(in crate::store) fn open(path: &Path) -> io::Result<Self> {
        let mut buffer = Vec::<u8>::with_capacity(BLOCK_BYTES + STEP_BYTES);
        let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
        buffer.resize(start, 0);
        Ok(Self { file: DirectIoFile::new(open_file(path)?, path), written_bytes: 0, buffer, start })
    }

    pub(in crate::store) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((last, rest)) = bytes.split_at_checked(self.start + STEP_BYTES - self.buffer.len()) {
            self.buffer.extend_from_slice(last);
            self.write_buffer()?;
            bytes = rest;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes the buffered bytes. Does not sync.
    pub(in crate::store) fn finish(mut self) -> io::Result<()> {
        self.write_buffer()
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let bytes = &self.buffer[self.start..];
        debug_assert!(bytes.as_ptr().addr().is_multiple_of(BLOCK_BYTES), "the buffer is aligned for direct I/O");
        debug_assert!(self.written_bytes.is_multiple_of(STEP_BYTES as u64), "only the last write is short");

        self.file.write(self.written_bytes, bytes)?;
        self.written_bytes += bytes.len() as u64;
        self.buffer.truncate(self.start);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_exactly_what_was_written_in_pieces_of_any_size() {
        let directory = tempfile::tempdir().unwrap();
        for (size, piece) in [(0, 1), (5, 2), (STEP_BYTES, BLOCK_BYTES), (3 * STEP_BYTES + 7, 2 * STEP_BYTES + 1)] {
            let path = directory.path().join(size.to_string());
            let content: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            let mut writer = DirectWriter::open(&path).unwrap();
            content.chunks(piece).for_each(|piece| writer.write(piece).unwrap());
            writer.finish().unwrap();
            assert!(std::fs::read(path).unwrap() == content, "{size} bytes");
        }
    }
}

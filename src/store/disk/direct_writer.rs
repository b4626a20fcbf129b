//! Writes a large file from start to end past the page cache (`O_DIRECT`).
//!
//! Through the cache, a sync would have the disk write much at once, while the syncs of a log wait behind it. Here the disk
//! has one small write at a time, and nothing that nodes need is pushed out of the cache.

use std::io;
use std::path::Path;

use redb::StorageBackend;

use super::direct_io::{BLOCK_BYTES, DirectIoFile};
use crate::store::disk::file_system::open_file;

/// Bytes of one write.
const STEP_BYTES: usize = 1 << 20;

/// Appends to a file that is empty at first. Where the file system has no direct writes, they go through the cache.
#[derive(Debug)]
pub(in crate::store) struct DirectWriter {
    file: DirectIoFile,
    written_bytes: u64,
    /// Has the next write from `start` on, where the address is aligned. It never grows, so it never moves.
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

    /// Writes what is left. The file is not durable yet.
    pub(in crate::store) fn finish(mut self) -> io::Result<()> {
        self.write_buffer()
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let bytes = &self.buffer[self.start..];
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
        let folder = tempfile::tempdir().unwrap();
        for (size, piece) in [(0, 1), (5, 2), (STEP_BYTES, BLOCK_BYTES), (3 * STEP_BYTES + 7, 2 * STEP_BYTES + 1)] {
            let path = folder.path().join(size.to_string());
            let content: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            let mut writer = DirectWriter::open(&path).unwrap();
            content.chunks(piece).for_each(|piece| writer.write(piece).unwrap());
            writer.finish().unwrap();
            assert!(std::fs::read(path).unwrap() == content, "{size} bytes");
        }
    }
}

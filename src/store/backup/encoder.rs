//! Writes the parts of a backup.

use bytes::Bytes;

use super::{BackupPart, BackupWriteError, MAGIC, MAX_PART_BYTES, PREFIX_BYTES, VERSION};
use crate::codec;
use crate::store::disk::checksum::extend_checksum;

/// Parts are buffered until they total this many bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Maximum size of a chunk that is passed to the sink, in bytes.
const MAX_CHUNK_BYTES: usize = 2 * CHUNK_BYTES;

/// Encodes parts, and passes them on in large chunks.
pub struct BackupEncoder<'a> {
    sink: &'a mut dyn FnMut(Bytes) -> Result<(), String>,
    checksum: u32,
    collected: Vec<u8>,
}

impl<'a> BackupEncoder<'a> {
    /// Begins a backup. The caller must add the parts in their order.
    pub fn begin(sink: &'a mut dyn FnMut(Bytes) -> Result<(), String>) -> Self {
        let start = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
        Self { sink, checksum: extend_checksum(0, &[&start]), collected: start }
    }

    /// Adds a part.
    ///
    /// # Errors
    /// [`BackupWriteError`].
    pub fn add(&mut self, part: &BackupPart) -> Result<(), BackupWriteError> {
        let start = self.collected.len();
        self.collected.extend_from_slice(&[0; PREFIX_BYTES]);
        codec::encode_into(part, &mut self.collected);
        let (prefix, content) = self.collected[start..].split_at_mut(PREFIX_BYTES);
        if content.len() > MAX_PART_BYTES {
            return Err(BackupWriteError::TooLong { size_bytes: content.len() });
        }
        let length = (content.len() as u32).to_le_bytes();
        self.checksum = extend_checksum(self.checksum, &[&length, content]);
        prefix[..4].copy_from_slice(&length);
        prefix[4..].copy_from_slice(&self.checksum.to_le_bytes());
        if self.collected.len() >= CHUNK_BYTES { self.flush() } else { Ok(()) }
    }

    /// Adds the end.
    ///
    /// # Errors
    /// [`BackupWriteError`].
    pub fn finish(mut self) -> Result<(), BackupWriteError> {
        self.add(&BackupPart::End)?;
        self.flush()
    }

    fn flush(&mut self) -> Result<(), BackupWriteError> {
        let next = Vec::with_capacity(MAX_CHUNK_BYTES);
        let mut collected = Bytes::from(std::mem::replace(&mut self.collected, next));
        while !collected.is_empty() {
            let chunk = collected.split_to(collected.len().min(MAX_CHUNK_BYTES));
            (self.sink)(chunk).map_err(BackupWriteError::Sink)?;
        }
        Ok(())
    }
}

//! Reads fields from the chunks of a snapshot, whose boundaries can lie anywhere.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};

/// Returns the next chunk of a snapshot, or `None` at its end.
pub type Chunks<'a> = &'a mut dyn FnMut() -> Result<Option<Bytes>, String>;

/// Takes the next chunk of a snapshot, or returns why it cannot be stored.
pub type ChunkSink<'a> = &'a mut dyn FnMut(Bytes) -> Result<(), String>;

/// A reader of chunks. Each error is a message, either of the source or about a snapshot that ends too early.
pub struct ChunkReader<'a> {
    source: Chunks<'a>,
    /// The chunks that have left the source but are not consumed yet. They hold less than a field and a chunk.
    buffered: VecDeque<Bytes>,
    has_ended: bool,
}

impl<'a> ChunkReader<'a> {
    /// Reads from the start of `source`.
    pub fn new(source: Chunks<'a>) -> Self {
        Self { source, buffered: VecDeque::new(), has_ended: false }
    }

    /// Whether the unread bytes begin with `prefix`. Nothing is consumed, and the chunks stay as they are.
    ///
    /// # Errors
    /// If the source fails.
    pub fn starts_with(&mut self, prefix: &[u8]) -> Result<bool, String> {
        Ok(self.fill(prefix.len())? && self.buffered.iter().flatten().take(prefix.len()).eq(prefix))
    }

    /// Returns the rest of the current chunk, or the next one.
    ///
    /// # Errors
    /// If the source fails.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        self.fill(1)?;
        Ok(self.buffered.pop_front())
    }

    /// Consumes this many bytes. The caller must bound their number.
    ///
    /// # Errors
    /// If the source fails, or has fewer.
    pub fn bytes(&mut self, size_bytes: usize) -> Result<Bytes, String> {
        if !self.fill(size_bytes)? {
            return Err("it is cut short".to_owned());
        }
        if let Some(chunk) = self.buffered.front_mut().filter(|chunk| chunk.len() > size_bytes) {
            return Ok(chunk.split_to(size_bytes));
        }

        let mut joined = Vec::with_capacity(size_bytes);
        while joined.len() < size_bytes {
            let chunk = self.buffered.front_mut().expect("the buffer has enough bytes");
            let taken = chunk.len().min(size_bytes - joined.len());
            joined.extend_from_slice(&chunk[..taken]);
            chunk.advance(taken);
            self.buffered.pop_front_if(|chunk| chunk.is_empty());
        }
        Ok(joined.into())
    }

    /// Consumes a field of a fixed size.
    ///
    /// # Errors
    /// See [`bytes`](Self::bytes).
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        Ok(self.bytes(N)?[..].try_into().expect("it has the requested size"))
    }

    /// Buffers at least this many bytes. Returns false if the source ends before that.
    fn fill(&mut self, size_bytes: usize) -> Result<bool, String> {
        let mut buffered_bytes: usize = self.buffered.iter().map(Bytes::len).sum();
        while buffered_bytes < size_bytes && !self.has_ended {
            match (self.source)()? {
                Some(chunk) if chunk.is_empty() => {}
                Some(chunk) => {
                    buffered_bytes += chunk.len();
                    self.buffered.push_back(chunk);
                }
                None => self.has_ended = true,
            }
        }
        Ok(buffered_bytes >= size_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_do_not_depend_on_the_size_of_the_chunks() {
        for chunk_bytes in 1..=10 {
            let mut chunks = b"abcdefghi".chunks(chunk_bytes).map(Bytes::from_static);
            let mut source = || Ok(chunks.next());
            let mut reader = ChunkReader::new(&mut source);

            assert_eq!([b"abc", b"abd"].map(|prefix| reader.starts_with(prefix)), [Ok(true), Ok(false)]);
            assert_eq!(reader.array(), Ok(*b"abcd"));
            assert_eq!(reader.bytes(6), Err("it is cut short".to_owned()));
            assert_eq!(reader.bytes(5).unwrap(), "efghi");
            assert_eq!(reader.next_chunk(), Ok(None));
        }
    }
}

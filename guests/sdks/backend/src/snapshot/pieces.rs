//! A queue of bytes in pieces of a fixed size.
//!
//! Linear memory never shrinks. A `Vec` that grows leaves its earlier buffers behind, and can only be freed as a whole.
//! Pieces never move, and each is freed once it has been read, so that the allocator can use it for the state.

use std::collections::VecDeque;

/// The capacity of a piece.
const PIECE_BYTES: usize = 32 << 10;

/// While a `Vec` is cut into pieces, it shrinks whenever one part in this many is unused. Some allocators copy to shrink.
const SHRINK_PARTS: usize = 16;

/// Collects bytes in pieces.
#[derive(Debug, Default)]
pub(crate) struct PieceWriter {
    full: VecDeque<Vec<u8>>,
    last: Vec<u8>,
}

impl PieceWriter {
    #[inline]
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        match bytes {
            // Passing the byte by value keeps it out of memory in the loop over a `Vec<u8>`.
            [byte] => self.append_byte(*byte),
            _ if bytes.len() <= self.spare_bytes() => self.last.extend_from_slice(bytes),
            _ => self.append_across_pieces(bytes),
        }
    }

    #[inline]
    pub(crate) fn append_byte(&mut self, byte: u8) {
        if self.last.len() == self.last.capacity() {
            self.append_across_pieces(&[byte]);
        } else {
            self.last.push(byte);
        }
    }

    /// Returns the last piece, to which this many bytes can be appended.
    #[inline]
    pub(crate) fn room_for(&mut self, bytes: usize) -> &mut Vec<u8> {
        if self.spare_bytes() < bytes {
            self.begin_piece();
        }
        &mut self.last
    }

    pub(crate) fn into_reader(mut self) -> PieceReader {
        self.full.push_back(self.last);
        PieceReader::new(self.full)
    }

    #[inline]
    fn spare_bytes(&self) -> usize {
        // It cannot wrap, and a check would take fuel.
        self.last.capacity().wrapping_sub(self.last.len())
    }

    #[cold]
    fn append_across_pieces(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let piece = self.room_for(1);
            let (fitting, rest) = bytes.split_at(bytes.len().min(piece.capacity() - piece.len()));
            piece.extend_from_slice(fitting);
            bytes = rest;
        }
    }

    #[cold]
    fn begin_piece(&mut self) {
        let piece = std::mem::replace(&mut self.last, Vec::with_capacity(PIECE_BYTES));
        if !piece.is_empty() {
            self.full.push_back(piece);
        }
    }
}

/// Reads bytes from pieces, and frees those that it has passed.
#[derive(Debug)]
pub(crate) struct PieceReader {
    current: std::vec::IntoIter<u8>,
    later: VecDeque<Vec<u8>>,
    later_bytes: usize,
}

impl PieceReader {
    fn new(pieces: VecDeque<Vec<u8>>) -> Self {
        let later_bytes = pieces.iter().map(Vec::len).sum();
        let mut reader = Self { current: Vec::new().into_iter(), later: pieces, later_bytes };
        reader.next_piece();
        reader
    }

    /// Cuts a buffer into pieces. It begins at the end, where the buffer can give memory back.
    pub(crate) fn cut(mut bytes: Vec<u8>) -> Self {
        let mut pieces = VecDeque::new();
        for start in (0..bytes.len()).step_by(PIECE_BYTES).rev() {
            if bytes.capacity() - bytes.len() > bytes.capacity() / SHRINK_PARTS {
                bytes.shrink_to_fit();
            }
            pieces.push_front(bytes[start..].to_vec());
            bytes.truncate(start);
        }
        Self::new(pieces)
    }

    #[inline]
    pub(crate) fn left_bytes(&self) -> usize {
        self.current.len() + self.later_bytes
    }

    /// Returns the rest of the current piece, which can be empty before the end.
    #[inline]
    pub(crate) fn buffered(&self) -> &[u8] {
        self.current.as_slice()
    }

    /// Skips bytes that are [`buffered`](Self::buffered).
    #[inline]
    pub(crate) fn skip(&mut self, length: usize) {
        if let Some(last) = length.checked_sub(1) {
            self.current.nth(last);
        }
    }

    /// Returns the next byte, and leaves it there.
    #[inline]
    pub(crate) fn peek(&mut self) -> Option<u8> {
        match self.buffered().first() {
            Some(byte) => Some(*byte),
            None => self.next_piece(),
        }
    }

    /// Takes the next byte.
    #[inline]
    pub(crate) fn take_byte(&mut self) -> Option<u8> {
        self.current.next().or_else(|| {
            self.next_piece();
            self.current.next()
        })
    }

    /// Fills `target`. Returns `None` if too few bytes are left.
    #[inline]
    pub(crate) fn fill(&mut self, target: &mut [u8]) -> Option<()> {
        if let [byte] = target {
            *byte = self.take_byte()?;
            return Some(());
        }

        let Some(bytes) = self.buffered().get(..target.len()) else { return self.fill_across_pieces(target) };
        target.copy_from_slice(bytes);
        self.skip(target.len());
        Some(())
    }

    /// Takes `length` bytes. If too few are left, it allocates nothing and returns `None`.
    #[inline]
    pub(crate) fn take(&mut self, length: usize) -> Option<Vec<u8>> {
        let Some(bytes) = self.buffered().get(..length) else { return self.take_across_pieces(length) };
        let bytes = bytes.to_vec();
        self.skip(length);
        Some(bytes)
    }

    #[cold]
    fn fill_across_pieces(&mut self, target: &mut [u8]) -> Option<()> {
        let mut filled = 0;
        self.drain(target.len(), |part| {
            target[filled..][..part.len()].copy_from_slice(part);
            filled += part.len();
        })
    }

    #[cold]
    fn take_across_pieces(&mut self, length: usize) -> Option<Vec<u8>> {
        if length > self.left_bytes() {
            return None;
        }
        let mut bytes = Vec::with_capacity(length);
        self.drain(length, |part| bytes.extend_from_slice(part))?;
        Some(bytes)
    }

    fn drain(&mut self, mut length: usize, mut each: impl FnMut(&[u8])) -> Option<()> {
        while length > 0 {
            self.peek()?;
            let part_bytes = length.min(self.current.len());
            each(&self.buffered()[..part_bytes]);
            self.skip(part_bytes);
            length -= part_bytes;
        }
        Some(())
    }

    /// Frees the current piece, and returns the first byte of the next one.
    #[cold]
    #[inline(never)]
    fn next_piece(&mut self) -> Option<u8> {
        self.current = self.later.pop_front()?.into_iter();
        self.later_bytes -= self.current.len();
        self.buffered().first().copied()
    }
}

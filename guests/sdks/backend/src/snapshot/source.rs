//! The input from which a state is decoded.
//!
//! A `Deserialize` implementation may borrow strings until the whole state is decoded, even if its result owns them.
//! The pieces of the snapshot are freed long before that, so what is lent is first copied into an arena.

use super::pieces::PieceReader;

/// The size of the blocks that short strings share.
const BLOCK_BYTES: usize = 16 << 10;

/// A longer string gets a block of its own. This bounds the waste at the end of a shared one.
const MAX_SHARING_BYTES: usize = BLOCK_BYTES / 32;

/// The rest of a snapshot, which can lend bytes for the lifetime `'de`.
pub(crate) struct Source<'de> {
    pub(crate) pieces: PieceReader,
    /// The unused part of the latest shared block.
    spare: &'de mut [u8],
    /// The empty end of the arena's list. It is `None` only while a block is added.
    end: Option<&'de mut Arena>,
}

impl<'de> Source<'de> {
    pub(crate) fn new(pieces: PieceReader, arena: &'de mut Arena) -> Self {
        Self { pieces, spare: &mut [], end: Some(arena) }
    }

    /// Moves the next `length` bytes into the arena. Returns `None` if too few are left.
    pub(crate) fn lend(&mut self, length: usize) -> Option<&'de [u8]> {
        if length > MAX_SHARING_BYTES {
            let bytes = self.pieces.take(length)?;
            return Some(self.add_block(bytes));
        }

        if length > self.spare.len() {
            self.spare = self.add_block(vec![0; BLOCK_BYTES]);
        }
        let (lent, spare) = std::mem::take(&mut self.spare).split_at_mut(length);
        self.spare = spare;
        self.pieces.fill(lent)?;
        Some(lent)
    }

    fn add_block(&mut self, bytes: Vec<u8>) -> &'de mut [u8] {
        let end = self.end.take().expect("the list has an end");
        let block = end.0.insert(Box::new(Block { bytes, next: Arena::default() }));
        self.end = Some(&mut block.next);
        &mut block.bytes
    }
}

/// Owns the bytes that were lent. It is a linked list, because that can grow while its blocks are borrowed.
#[derive(Default)]
pub(crate) struct Arena(Option<Box<Block>>);

struct Block {
    bytes: Vec<u8>,
    next: Arena,
}

impl Drop for Arena {
    // The default would recurse, and overflow the stack.
    fn drop(&mut self) {
        while let Some(mut block) = self.0.take() {
            self.0 = block.next.0.take();
        }
    }
}

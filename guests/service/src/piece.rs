//! Bounds the part of a large job that one call does.

use crate::limits::{MAX_WRITTEN_BYTES, WRITE_COST};
use crate::scan::Scan;
use crate::store::{self, Range};

/// The most bytes of a piece. A quarter of the limit, so that a call can work on several tables.
const MAX_PIECE_BYTES: usize = MAX_WRITTEN_BYTES / 4;

/// A value that is only read costs much less fuel than one that is decoded or written. So many of its bytes count as one.
const READ_BYTES_PER_BYTE: usize = 16;

/// What is left of a piece. It always has room for its first row, so every piece makes progress.
pub(crate) struct Piece {
    rows_left: u32,
    bytes: usize,
}

impl Piece {
    pub(crate) fn new(max_rows: u32) -> Self {
        Self { rows_left: max_rows.max(1), bytes: 0 }
    }

    /// Counts a row with the keys that are written or deleted for it. Returns false, and counts nothing, if it does not
    /// fit.
    pub(crate) fn admit<'a>(&mut self, keys: impl IntoIterator<Item = &'a Vec<u8>>, value_bytes: usize) -> bool {
        let bytes = self.bytes + value_bytes + keys.into_iter().map(|key| WRITE_COST + key.len()).sum::<usize>();
        let fits = self.rows_left > 0 && (self.bytes == 0 || bytes <= MAX_PIECE_BYTES);
        if fits {
            (self.rows_left, self.bytes) = (self.rows_left - 1, bytes);
        }
        fits
    }

    /// Deletes as many keys of a range as fit. Returns true if more are left.
    pub(crate) fn delete_keys(&mut self, range: Range) -> bool {
        for (key, value) in Scan::new(range) {
            if !self.admit([&key], value.len() / READ_BYTES_PER_BYTE) {
                return true;
            }
            store::delete(&key);
        }
        false
    }
}

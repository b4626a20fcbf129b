//! Limits how much of a large job a single call performs.

use super::limits::{MAX_WRITTEN_BYTES, WRITE_COST};
use super::scan::Scan;
use super::watch::{self, Owner};
use crate::store::Range;

/// Maximum size of a piece, in bytes. It is a quarter of the write limit, so that one call can work on several tables.
const MAX_PIECE_BYTES: usize = MAX_WRITTEN_BYTES / 4;

/// The number of bytes read that count as one byte written. Reading a value costs much less fuel than decoding or
/// writing it.
const READ_BYTES_PER_BYTE: usize = 16;

/// The remaining budget for one piece of a job. The first row always fits, so every piece makes progress.
pub(crate) struct Piece {
    rows_left: u32,
    bytes: usize,
    max_bytes: usize,
}

impl Piece {
    pub(crate) fn new(max_rows: u32) -> Self {
        Self { rows_left: max_rows.max(1), bytes: 0, max_bytes: MAX_PIECE_BYTES }
    }

    /// Leaves room for the entries that the host deletes with each row.
    pub(crate) fn with_host_indexes(self, count: usize) -> Self {
        Self { max_bytes: self.max_bytes / (1 + count), ..self }
    }

    /// Charges the budget for one row and the keys written or deleted for it. Returns false, without charging, if the
    /// row does not fit.
    pub(crate) fn admit<'a>(&mut self, keys: impl IntoIterator<Item = &'a Vec<u8>>, value_bytes: usize) -> bool {
        let bytes = self.bytes + value_bytes + keys.into_iter().map(|key| WRITE_COST + key.len()).sum::<usize>();
        let fits = self.rows_left > 0 && (self.bytes == 0 || bytes <= self.max_bytes);
        if fits {
            self.rows_left -= 1;
            self.bytes = bytes;
        }
        fits
    }

    /// Deletes as many keys of a range as the budget allows. Returns true if keys remain.
    pub(crate) fn delete_keys(&mut self, owner: Owner<'_>, range: Range) -> bool {
        for (key, value) in Scan::new(range) {
            if !self.admit([&key], value.len() / READ_BYTES_PER_BYTE) {
                return true;
            }
            watch::delete(owner, &key);
        }
        false
    }
}

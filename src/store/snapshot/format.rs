//! The binary format of a snapshot file, and its checks.
//!
//! ```text
//! file   = magic (8 bytes), format version (4), header length (4), checksum (4), header (bincode), blocks, end
//! block  = length (4 bytes, not 0), checksum (4), data
//! end    = 0 (4 bytes), checksum (4), number of blocks (8), bytes of data (8)
//! ```
//!
//! Numbers are little-endian. Each checksum is the CRC-32 of everything before it in the file and of the data that
//! follows it, excluding other checksums. This also detects a block that is missing, duplicated or from another file.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::store::disk::checksum::{extend_checksum, number};
use crate::store::{SnapshotHeader, StoreError};
use crate::types::LogPosition;

pub(in crate::store) const MAGIC: [u8; 8] = *b"zraftsnp";
const VERSION: u32 = 2;

/// Maximum size of the data in a block, in bytes.
pub const MAX_BLOCK_BYTES: usize = 256 << 10;

const START_BYTES: usize = 20;
const PREFIX_BYTES: usize = 8;
pub(super) const END_BYTES: usize = PREFIX_BYTES + Totals::SIZE_BYTES;

/// Identifies a snapshot file. Two nodes' snapshots of one entry hold the same state, but may differ in their bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotIdentity {
    /// The last entry that it covers.
    pub position: LogPosition,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// The checksum in its end block, which covers the whole file.
    pub checksum: u32,
}

impl SnapshotIdentity {
    /// Reads the identity from the last bytes of a file of this size. `None` if it is too short to be a snapshot.
    #[must_use]
    pub fn of(position: LogPosition, size_bytes: u64, last_bytes: &[u8]) -> Option<Self> {
        let end = last_bytes.last_chunk::<END_BYTES>()?;
        Some(Self { position, size_bytes, checksum: number(&end[4..PREFIX_BYTES]) })
    }
}

/// Encodes the parts of a file.
#[derive(Debug, Default)]
pub(in crate::store) struct SnapshotEncoder {
    checksum: u32,
    totals: Totals,
}

impl SnapshotEncoder {
    /// The bytes in front of the header; `None` for a header of 4 GiB or more.
    pub(in crate::store) fn start(&mut self, header: &[u8]) -> Option<[u8; START_BYTES]> {
        let mut start = [0; START_BYTES];
        start[..8].copy_from_slice(&MAGIC);
        start[8..12].copy_from_slice(&VERSION.to_le_bytes());
        start[12..16].copy_from_slice(&u32::try_from(header.len()).ok()?.to_le_bytes());
        self.checksum = extend_checksum(0, &[&start[..16], header]);
        start[16..].copy_from_slice(&self.checksum.to_le_bytes());
        Some(start)
    }

    /// The prefix of a block of data, which must have 1 to [`MAX_BLOCK_BYTES`] bytes.
    pub(in crate::store) fn block(&mut self, data: &[u8]) -> [u8; PREFIX_BYTES] {
        assert!((1..=MAX_BLOCK_BYTES).contains(&data.len()), "a block has a length that readers accept");
        self.totals.add(data.len());
        self.prefix(data.len() as u32, data)
    }

    pub(in crate::store) fn end(&mut self) -> [u8; END_BYTES] {
        let totals = self.totals.to_bytes();
        let mut end = [0; END_BYTES];
        end[..PREFIX_BYTES].copy_from_slice(&self.prefix(0, &totals));
        end[PREFIX_BYTES..].copy_from_slice(&totals);
        end
    }

    fn prefix(&mut self, length: u32, data: &[u8]) -> [u8; PREFIX_BYTES] {
        let length = length.to_le_bytes();
        self.checksum = extend_checksum(self.checksum, &[&length, data]);
        let mut prefix = [0; PREFIX_BYTES];
        prefix[..4].copy_from_slice(&length);
        prefix[4..].copy_from_slice(&self.checksum.to_le_bytes());
        prefix
    }
}

/// Checks a file piece by piece, from its beginning.
#[derive(Debug)]
pub(super) struct Checker {
    /// The expected position of the snapshot, or `None` to accept any.
    position: Option<LogPosition>,
    next: Piece,
    /// The checksum of all pieces so far.
    checksum: u32,
    totals: Totals,
    header: Option<SnapshotHeader>,
}

/// A position between two blocks, up to which the file was checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    next: Piece,
    checksum: u32,
    totals: Totals,
}

/// A piece of a file, and what the previous pieces say about it.
#[derive(Clone, Copy, Debug)]
enum Piece {
    Start,
    Header { length: usize, checksum: u32 },
    Prefix,
    Data { length: usize, checksum: u32 },
    Totals { checksum: u32 },
    Nothing,
}

/// Why a file is not the expected snapshot.
#[derive(Debug)]
pub(super) enum FormatError {
    Damaged(String),
    UnknownVersion(u32),
}

impl FormatError {
    pub(super) fn at(self, path: &Path) -> StoreError {
        match self {
            Self::Damaged(reason) => StoreError::corrupt(path, reason),
            Self::UnknownVersion(found) => {
                StoreError::UnknownVersion { path: path.to_owned(), found, supported: VERSION }
            }
        }
    }
}

impl Checker {
    /// A checker for the snapshot at `position`.
    pub(super) fn new(position: LogPosition) -> Self {
        Self { position: Some(position), ..Self::of_any() }
    }

    /// A checker for a snapshot at any position.
    pub(super) fn of_any() -> Self {
        Self { position: None, next: Piece::Start, checksum: 0, totals: Totals::default(), header: None }
    }

    /// The size of the next piece in bytes; 0 after the end of the file.
    pub(super) fn next_piece_bytes(&self) -> usize {
        match self.next {
            Piece::Start => START_BYTES,
            Piece::Header { length, .. } | Piece::Data { length, .. } => length,
            Piece::Prefix => PREFIX_BYTES,
            Piece::Totals { .. } => Totals::SIZE_BYTES,
            Piece::Nothing => 0,
        }
    }

    /// Whether the next piece is a block's data.
    pub(super) fn next_is_data(&self) -> bool {
        matches!(self.next, Piece::Data { .. })
    }

    /// Whether the last piece ended the header, a block or the file.
    pub(super) fn is_between_blocks(&self) -> bool {
        matches!(self.next, Piece::Prefix | Piece::Nothing)
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { next: self.next, checksum: self.checksum, totals: self.totals }
    }

    /// Rewinds to an earlier mark.
    pub(super) fn rewind_to(&mut self, mark: Mark) {
        self.next = mark.next;
        self.checksum = mark.checksum;
        self.totals = mark.totals;
    }

    /// Whether the file is complete.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.next, Piece::Nothing)
    }

    /// The checksum of all pieces so far.
    pub(super) fn checksum(&self) -> u32 {
        self.checksum
    }

    /// The header, once it was checked.
    pub(super) fn header(&self) -> Option<&SnapshotHeader> {
        self.header.as_ref()
    }

    /// Checks the next piece, which must have [`next_piece_bytes`](Self::next_piece_bytes) bytes.
    pub(super) fn take(&mut self, piece: &[u8]) -> Result<(), FormatError> {
        debug_assert_eq!(piece.len(), self.next_piece_bytes(), "a piece has the requested size");
        self.next = match self.next {
            Piece::Start => self.take_start(piece)?,
            Piece::Header { checksum, .. } => self.take_header(piece, checksum)?,
            Piece::Prefix => {
                self.checksum = extend_checksum(self.checksum, &[&piece[..4]]);
                let length = number(&piece[..4]) as usize;
                let checksum = number(&piece[4..]);
                match length {
                    0 => Piece::Totals { checksum },
                    1..=MAX_BLOCK_BYTES => Piece::Data { length, checksum },
                    _ => return Err(damaged("a block is too long")),
                }
            }
            Piece::Data { checksum, .. } => {
                self.extend(piece, checksum, "the checksum of a block does not match")?;
                self.totals.add(piece.len());
                Piece::Prefix
            }
            Piece::Totals { checksum } => {
                self.extend(piece, checksum, "the checksum of a block does not match")?;
                if piece != self.totals.to_bytes() {
                    return Err(damaged("its totals do not match"));
                }
                Piece::Nothing
            }
            Piece::Nothing => return Err(damaged("something follows its end")),
        };
        Ok(())
    }

    fn take_start(&mut self, piece: &[u8]) -> Result<Piece, FormatError> {
        let (start, checksum) = piece.split_at(START_BYTES - 4);
        if start[..8] != MAGIC {
            return Err(damaged("it does not begin like a snapshot"));
        }
        let version = number(&start[8..12]);
        let length = number(&start[12..]);
        if version != VERSION {
            return Err(FormatError::UnknownVersion(version));
        }
        self.checksum = extend_checksum(0, &[start]);
        Ok(Piece::Header { length: length as usize, checksum: number(checksum) })
    }

    fn take_header(&mut self, piece: &[u8], checksum: u32) -> Result<Piece, FormatError> {
        self.extend(piece, checksum, "the checksum of its header does not match")?;
        let header: SnapshotHeader = codec::decode(piece).map_err(|error| damaged(&error.to_string()))?;
        let found = header.meta.position;
        if let Some(expected) = self.position.filter(|expected| *expected != found) {
            return Err(damaged(&format!("it is the snapshot {found}, not {expected}")));
        }
        self.header = Some(header);
        Ok(Piece::Prefix)
    }

    fn extend(&mut self, piece: &[u8], expected: u32, reason: &str) -> Result<(), FormatError> {
        self.checksum = extend_checksum(self.checksum, &[piece]);
        if self.checksum == expected { Ok(()) } else { Err(damaged(reason)) }
    }
}

/// The content of the end block.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    blocks: u64,
    bytes: u64,
}

impl Totals {
    const SIZE_BYTES: usize = 16;

    fn add(&mut self, block_bytes: usize) {
        self.blocks += 1;
        self.bytes += block_bytes as u64;
    }

    fn to_bytes(self) -> [u8; Self::SIZE_BYTES] {
        let mut bytes = [0; Self::SIZE_BYTES];
        bytes[..8].copy_from_slice(&self.blocks.to_le_bytes());
        bytes[8..].copy_from_slice(&self.bytes.to_le_bytes());
        bytes
    }
}

fn damaged(reason: &str) -> FormatError {
    FormatError::Damaged(reason.to_owned())
}

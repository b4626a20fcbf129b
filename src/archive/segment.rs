//! The format of segments.
//!
//! ```text
//! segment = magic (8 bytes), format version (4), header, size of the entries (4), entries
//! ```
//!
//! Numbers are little-endian. The header is a [`SegmentHeader`], and the entries are a list, both encoded by the codec.
//! The list is compressed as one LZ4 block. There is no checksum, since the name has the seal.
//!
//! Later versions must read the segments of all earlier ones: `tests/version-1.golden` is one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::names::{BaseName, Place, SegmentName};
use crate::codec;
use crate::raft::{Entry, Payload};
use crate::store::ReplayNotes;
use crate::types::{ClusterId, Digest, HashChain, Index, LogPosition};

const MAGIC: [u8; 8] = *b"zraftseg";
const VERSION: u32 = 1;

/// Maximum size of a segment, and of its entries before compression, in bytes. Writers stay far below it.
pub(super) const MAX_SEGMENT_BYTES: u64 = 64 << 20;

/// A piece of the committed log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// What it says about its entries and about the archive.
    pub header: SegmentHeader,
    /// The entries. There are none if it only begins a window, or seals a base.
    pub entries: Vec<Entry>,
}

/// The header of a segment. That of the latest one has all that a new leader needs to continue the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentHeader {
    /// The cluster.
    pub cluster: ClusterId,
    /// The name of the peer that has uploaded it, which helps people to recognize the cluster.
    pub peer: String,
    /// The timeline.
    pub timeline: u64,
    /// The segment before it, which might end before a gap or be of an earlier timeline. `None` for the first.
    pub previous: Option<SegmentName>,
    /// The entry at which it ends.
    pub last: LogPosition,
    /// The time of that entry.
    pub time_ms: u64,
    /// The hash chain there. A leader that works through a backlog knows it only at the end.
    pub chain: Option<HashChain>,
    /// How to apply and check its entries. The verdicts of the rulings can be in a later segment.
    pub notes: ReplayNotes,
    /// The latest base from which the segments lead here without a gap, if there is one yet.
    pub base: Option<SealedBase>,
    /// The size of the entries since that base was sealed, in bytes.
    pub log_bytes: u64,
    /// The objects before this place have expired, and might have been deleted.
    pub expired_before: Place,
}

/// A base, as a segment vouches for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SealedBase {
    /// Its name.
    pub name: BaseName,
    /// Its SHA-256.
    pub digest: Digest,
    /// Its size in bytes.
    pub size_bytes: u64,
}

/// Why bytes are not the segment that their name promises.
pub(super) enum Invalid {
    Damaged(&'static str),
    UnknownFormat,
}

impl Segment {
    /// Encodes and seals the segment.
    pub(super) fn encode(&self) -> (SegmentName, Bytes) {
        let mut bytes = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
        codec::encode_into(&self.header, &mut bytes);
        let mut entries = Vec::with_capacity(self.entries.iter().map(Entry::size_bytes).sum());
        codec::encode_into(&self.entries, &mut entries);
        bytes.append(&mut lz4_flex::block::compress_prepend_size(&entries));
        (self.name(sha256(&bytes)), bytes.into())
    }

    /// Decodes a segment, and checks it against its name.
    pub(super) fn decode(name: &SegmentName, bytes: &[u8]) -> Result<Self, Invalid> {
        if sha256(bytes) != name.seal {
            return Err(Invalid::Damaged("its SHA-256 is not the one in its name"));
        }
        let rest = bytes.strip_prefix(&MAGIC).ok_or(Invalid::Damaged("it is not a segment"))?;
        let rest = rest.strip_prefix(&VERSION.to_le_bytes()).ok_or(Invalid::UnknownFormat)?;
        let segment = Self::decode_parts(rest).ok_or(Invalid::Damaged("it cannot be decoded"))?;
        let is_in_order = segment.entries.iter().zip(name.after.0 + 1..).all(|(entry, index)| entry.index.0 == index);
        let end = (segment.header.last, segment.header.time_ms);
        let is_whole = segment.entries.last().is_none_or(|last| (last.position(), last.time_ms) == end);
        if !is_in_order || !is_whole || segment.name(name.seal) != *name {
            return Err(Invalid::Damaged("it does not have what its name says"));
        }
        Ok(segment)
    }

    fn decode_parts(bytes: &[u8]) -> Option<Self> {
        let (header, used) = codec::decode_prefix(bytes).ok()?;
        let (size_bytes, block) = lz4_flex::block::uncompressed_size(&bytes[used..]).ok()?;
        let size_bytes = (size_bytes as u64 <= MAX_SEGMENT_BYTES).then_some(size_bytes)?;
        let entries = Bytes::from(lz4_flex::block::decompress(block, size_bytes).ok()?);
        Some(Self { header, entries: codec::decode_shared(&entries).ok()? })
    }

    fn name(&self, seal: Digest) -> SegmentName {
        let SegmentHeader { timeline, previous, last, time_ms, .. } = self.header;
        SegmentName {
            last: Place { timeline, index: last.index },
            sequence: previous.map_or(1, |previous| previous.sequence.saturating_add(1)),
            after: Index(last.index.0.saturating_sub(self.entries.len() as u64)),
            time_ms,
            seal,
        }
    }

    /// The upgrades among the entries, with their components. Those that a ruling skips need no component.
    pub fn upgrades(&self) -> impl Iterator<Item = (Place, Digest)> {
        let SegmentHeader { timeline, notes, .. } = &self.header;
        self.entries.iter().filter_map(move |Entry { index, payload, .. }| match payload {
            Payload::Upgrade(upgrade) if !notes.skips(*index) => {
                Some((Place { timeline: *timeline, index: *index }, upgrade.to))
            }
            _ => None,
        })
    }
}

/// Computes a SHA-256 in pieces, with the assembly code of ring.
pub(super) struct Sha256(ring::digest::Context);

impl Sha256 {
    pub(super) fn new() -> Self {
        Self(ring::digest::Context::new(&ring::digest::SHA256))
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(super) fn finish(self) -> Digest {
        Digest(self.0.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes"))
    }
}

fn sha256(bytes: &[u8]) -> Digest {
    let mut hash = Sha256::new();
    hash.update(bytes);
    hash.finish()
}

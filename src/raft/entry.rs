//! What a peer persists: log entries, the hard state, and the metadata of its snapshot.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::raft::Configuration;
use crate::types::{Digest, Incarnation, Index, LogPosition, Term};

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The term of the leader that created it.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
    /// Milliseconds since the Unix epoch by the leader's clock, never less than the previous entry's. Replicated state
    /// must not depend on any other clock.
    pub time_ms: u64,
    /// Its content.
    pub payload: Payload,
}

impl Entry {
    /// Added to the data size of an entry when bytes are budgeted; roughly its encoded header.
    pub const OVERHEAD_BYTES: usize = 32;

    /// The entry's term and index.
    #[must_use]
    pub fn position(&self) -> LogPosition {
        LogPosition::new(self.term, self.index)
    }

    /// The size of the entry for the purpose of byte limits.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.payload.size_bytes()
    }
}

/// The content of an entry. Entries are copied often, so rare variants are boxed to keep an entry within one 64-byte
/// cache line.
///
/// Only add variants at the end: logs outlive the program version that wrote them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// Empty: a new leader's first entry, which commits the entries of older terms (thesis section 3.6.2).
    Noop,
    /// The members from this entry on (thesis chapter 4).
    Membership(Box<Configuration>),
    /// A command for the machine, opaque to Raft.
    Data(#[serde(with = "codec::shared")] Bytes),
    /// Tells the machine how to apply an earlier entry.
    Verdict(Box<Verdict>),
    /// Upgrades the machine to another component.
    Upgrade(Box<Upgrade>),
}

impl Payload {
    /// The size of an entry with this payload for the purpose of byte limits.
    pub(super) fn size_bytes(&self) -> usize {
        Entry::OVERHEAD_BYTES
            + match self {
                Self::Noop => 0,
                Self::Membership(configuration) => configuration.size_bytes(),
                Self::Data(data) => data.len(),
                Self::Verdict(verdict) => verdict.ruling.len(),
                Self::Upgrade(upgrade) => upgrade.migration.as_ref().map_or(0, Bytes::len),
            }
    }
}

/// The leader's decision about an entry that crashes the component or exceeds its budget. It follows that entry in the
/// log but must be known before the entry is applied, so the log keeps all verdicts in memory, as it does
/// configurations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The entry that the verdict applies to.
    pub on: Index,
    /// The instruction for the machine, opaque to Raft.
    pub ruling: Bytes,
}

/// Upgrades the machine from one component to another. A node must have the new component before it applies the entry,
/// so this is not an opaque command: the log tracks the components that it needs in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The component that the machine must be running when it applies this entry; otherwise the entry has no effect.
    /// This makes retries harmless, and lets only one of two concurrent upgrades succeed.
    pub from: Digest,
    /// The new component.
    pub to: Digest,
    /// The operator's migration argument.
    pub migration: Option<Bytes>,
}

/// What a peer must remember across a crash besides its log (Figure 2 of the Raft paper).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term the peer has seen.
    pub term: Term,
    /// The candidate that it voted for in that term, or a marker: [`HardState::ROLLED_BACK`],
    /// [`HardState::CONTRADICTED`], [`HardState::FORKED`], [`HardState::EXCLUDED`].
    pub vote: Option<Incarnation>,
    /// A lower bound of the commit index. Written only along with a change to the other fields or of the log. It lets a
    /// restarted peer apply these entries immediately.
    pub commit: Index,
}

impl HardState {
    /// Stored in place of the vote of a peer whose files were rolled back to an older copy; the peer never votes again.
    /// No real peer has this incarnation. Storing the marker as a vote lets every version of zraft open the files, and
    /// keeps versions that do not know it from voting again in this term.
    pub const ROLLED_BACK: Incarnation = Incarnation(u64::MAX);
    /// Stored in place of the vote if the peer holds committed entries that its cluster has lost.
    pub const CONTRADICTED: Incarnation = Incarnation(u64::MAX - 1);
    /// Stored in place of the vote of a [rolled-back](Self::ROLLED_BACK) peer that might have acknowledged entries on
    /// its own since the rollback.
    pub const FORKED: Incarnation = Incarnation(u64::MAX - 3);
    /// Stored in place of the vote of a peer whose cluster was recovered without it; the peer never votes again.
    pub const EXCLUDED: Incarnation = Incarnation(u64::MAX - 2);
}

/// Identifies a snapshot, with what Raft needs to continue from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers.
    pub position: LogPosition,
    /// That entry's time, from which later entries continue.
    pub time_ms: u64,
    /// The configuration in effect at that entry.
    pub configuration: Configuration,
}

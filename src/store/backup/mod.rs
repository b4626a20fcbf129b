//! Backups. A backup is a single file with everything needed to restore a cluster.
//!
//! ```text
//! file = magic (8 bytes), format version (4), parts
//! part = length (4 bytes), checksum (4), content: a BackupPart, encoded by the codec
//! ```
//!
//! Numbers are little-endian. Each checksum is the CRC-32 of everything before it in the file and of the content that
//! follows it, excluding other checksums. This also detects a part that is missing, duplicated or from another file.
//!
//! A backup holds a snapshot and the log after it, as they are on a peer's disk. Taking one therefore costs as much as
//! copying those files and does not involve the machine. A restore applies the log to the snapshot once, and must reach
//! the hash chain in the header.
//!
//! - [`BackupSource`] writes the parts of a cluster in order, using `encoder`.
//! - [`BackupReader`] reads them, and checks the order and that no entry is missing.
//! - [`ReplayNotes`] holds the rulings, and the fields that were added without a new version of the format.
//! - [`HeldLog`] retains the entries for a backup of a running peer.
//! - [`BackupFile`] is a file that appears once it is complete.
//!
//! Later versions must read the files of all earlier ones: `backup/version-1.golden` is one.
//!
//! # The life of a backup
//!
//! 1. Any peer can take it (`node/rpc/backups.rs`), after a query has confirmed that the peer has every acknowledged
//!    write. The file contains the peer's snapshot, the log after it, and the components (`store/backup`).
//! 2. `zraft create --from` sends the file to the node of the first peer. That node replays it (`workers/restoration`),
//!    applies the flags, replaces the seed, and raises the index (`machine/timeline.rs`). The first peer starts from
//!    the result, and the others join it (`node/coordinator/restore.rs`).

mod encoder;
mod file;
mod held_log;
mod notes;
mod reader;
mod source;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use encoder::BackupEncoder;
pub use file::BackupFile;
pub use held_log::HeldLog;
pub use notes::ReplayNotes;
pub use reader::BackupReader;
pub use source::{BackupLog, BackupSource};

use super::{SnapshotHeader, StoreError};
use crate::codec;
use crate::machine::Genesis;
use crate::raft::Entry;
use crate::types::{Digest, HashChain, Index, LogPosition, PeerId};

const MAGIC: [u8; 8] = *b"zraftbak";

/// The version that is written. All versions up to it can be read.
const VERSION: u32 = 1;

/// The magic bytes and the version.
const START_BYTES: usize = 12;
/// The length and the checksum in front of a part.
const PREFIX_BYTES: usize = 8;

/// Maximum size of a part, in bytes. The largest parts are components and the host's part of a snapshot with many
/// sessions.
const MAX_PART_BYTES: usize = 1 << 30;

/// A part of a backup. The variants are in file order. Add new ones only at the end, with a new format version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupPart {
    /// What the backup holds.
    Header(Box<BackupHeader>),
    /// A component. The first is the component of the snapshot, or of the first entry. Each further one precedes the
    /// upgrade entry that needs it.
    Component(#[serde(with = "codec::shared")] Bytes),
    /// The header of the snapshot. A young cluster has none; its log then begins with the first entry.
    Snapshot(Box<SnapshotHeader>),
    /// The component's part of the snapshot.
    State(#[serde(with = "codec::shared")] Bytes),
    /// Log entries after the snapshot.
    Entries(Vec<Entry>),
    /// The end of the file.
    End,
}

/// What a backup holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The peer that the backup was taken from. `None` if the source was an archived snapshot, which does not name its
    /// peer.
    pub peer: Option<PeerId>,
    /// When the backup was taken, in milliseconds since the Unix epoch.
    pub made_ms: u64,
    /// The members of the cluster, as far as the peer knew them.
    pub members: Vec<PeerId>,
    /// The parameters that the cluster was created with.
    pub genesis: Genesis,
    /// The component that the cluster runs.
    pub component: Digest,
    /// The last entry that the backup covers.
    pub position: LogPosition,
    /// The hash chain at that entry. `None` if the node was stopped, and has not recorded it.
    pub chain: Option<HashChain>,
    /// The number of open sessions, if the backup was taken from a running node.
    pub sessions: Option<u64>,
    /// How to apply and check the entries.
    pub notes: ReplayNotes,
    /// Roughly the size of the backup in bytes, to show progress.
    pub size_hint_bytes: u64,
}

impl BackupHeader {
    /// The last entry at which the hash chain is known, and that chain. Nothing verifies the replay of later entries.
    #[must_use]
    pub fn last_chain(&self) -> Option<(Index, HashChain)> {
        self.chain.map(|chain| (self.position.index, chain)).or(self.notes.recorded)
    }
}

/// Why a backup cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file does not start with the magic bytes of a backup.
    #[error("it is not a zraft backup")]
    NotABackup,
    /// A later release wrote the file.
    #[error("it has format version {found}, and this release reads versions up to {}: use a later one", VERSION)]
    UnknownVersion {
        /// The version of the file.
        found: u32,
    },
    /// The file is truncated.
    #[error("it is cut short: its end is missing")]
    CutShort,
    /// The file was altered or corrupted.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// Reading from the source failed.
    #[error("it cannot be read: {0}")]
    Source(String),
}

/// Why no backup was written.
#[derive(Debug, thiserror::Error)]
pub enum BackupWriteError {
    /// The peer's files cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The sink stopped accepting data. The string gives the reason.
    #[error("{0}")]
    Sink(String),
    /// The host's part of the state is larger than a backup can hold.
    #[error("a part of the state has {size_bytes} bytes, more than a backup can hold")]
    TooLong {
        /// Its size in bytes.
        size_bytes: usize,
    },
}

//! The format of backups: one file with all that a cluster is.
//!
//! ```text
//! file = magic (8 bytes), format version (4), parts
//! part = length (4 bytes), checksum (4), content: a BackupPart, encoded by the codec
//! ```
//!
//! Numbers are little-endian. A checksum is the CRC-32 of everything before it in the file and of the content that it
//! precedes, without other checksums. So a part that is missing, repeated or from another file is detected too.
//!
//! A backup holds a snapshot and the log behind it, as they are on the disk of a peer. To make one therefore costs as
//! much as to copy these files, and the machine is not needed. Whoever restores it applies the log to the snapshot once,
//! and must arrive at the hash chain in the header.
//!
//! - `encoder` writes parts, and [`BackupSource`] the parts of a cluster, in their order.
//! - [`BackupReader`] reads them, and checks the order and that no entry is missing.
//! - [`HeldLog`] has the entries for a backup of a running peer.
//! - [`BackupFile`] is a file that appears once it is complete.
//!
//! Later versions must read the files of all earlier ones: `backup/version-1.golden` is one.

mod encoder;
mod file;
mod held_log;
mod reader;
mod source;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use file::BackupFile;
pub use held_log::HeldLog;
pub use reader::BackupReader;
pub use source::{BackupLog, BackupSource};

use super::{SnapshotHeader, StoreError};
use crate::codec;
use crate::machine::{Genesis, Ruling};
use crate::raft::Entry;
use crate::types::{Digest, HashChain, Index, LogPosition, PeerId};

const MAGIC: [u8; 8] = *b"zraftbak";

/// The version that is written. All versions up to it can be read.
const VERSION: u32 = 1;

/// The magic bytes and the version.
const START_BYTES: usize = 12;
/// The length and the checksum in front of a part.
const PREFIX_BYTES: usize = 8;

/// The longest part in bytes. The longest ones are components, and the host's part of a snapshot with many sessions.
const MAX_PART_BYTES: usize = 1 << 30;

/// A part of a backup, in the order in which they come. Only add variants at the end, with a new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupPart {
    /// What the backup holds.
    Header(Box<BackupHeader>),
    /// A component. The first one is that of the snapshot, or of the first entry; others come in the log before their
    /// upgrades.
    Component(#[serde(with = "codec::shared")] Bytes),
    /// The header of the snapshot. A young cluster has none; its log then begins with the first entry.
    Snapshot(Box<SnapshotHeader>),
    /// The backend's part of the snapshot.
    State(#[serde(with = "codec::shared")] Bytes),
    /// The log behind the snapshot.
    Entries(Vec<Entry>),
    /// The end of the file.
    End,
}

/// What a backup holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The peer from which it was made. None if it was an archived snapshot, which does not name it.
    pub peer: Option<PeerId>,
    /// When it was made, in milliseconds since the Unix epoch.
    pub made_ms: u64,
    /// The members of the cluster, as far as the peer knew them.
    pub members: Vec<PeerId>,
    /// What the cluster was created with.
    pub genesis: Genesis,
    /// The component that the cluster runs.
    pub component: Digest,
    /// The last entry that the backup covers.
    pub position: LogPosition,
    /// The hash chain at that entry. A log does not have it, so it is missing if the node was stopped.
    pub chain: Option<HashChain>,
    /// The number of open sessions, if a running node has made it.
    pub sessions: Option<u64>,
    /// How to apply entries on which the backend has died.
    pub rulings: Vec<(Index, Ruling)>,
    /// Roughly the size of the backup in bytes, to show progress.
    pub size_hint_bytes: u64,
}

/// Why a backup cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// It begins like no backup.
    #[error("it is no backup that zraft has made")]
    NotABackup,
    /// A later release has written it.
    #[error("it has format version {found}, and this release reads versions up to {}: use a later one", VERSION)]
    UnknownVersion {
        /// The version of the file.
        found: u32,
    },
    /// Its end is missing.
    #[error("it is cut short: its end is missing")]
    CutShort,
    /// It was altered, or its disk has failed.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// Its source has failed.
    #[error("it cannot be read: {0}")]
    Source(String),
}

/// Why no backup was written.
#[derive(Debug, thiserror::Error)]
pub enum BackupWriteError {
    /// The peer's files cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Nobody takes the backup any more, for this reason.
    #[error("{0}")]
    Sink(String),
    /// The host's part of the state is larger than a backup can hold.
    #[error("a part of the state has {size_bytes} bytes, more than a backup can hold")]
    TooLong {
        /// Its size in bytes.
        size_bytes: usize,
    },
}

//! The store's error type.

use std::io;
use std::path::{Path, PathBuf};

use crate::store::disk::space_wait::is_disk_full;
use crate::types::{Digest, Incarnation, Index, LogPosition, NodeAddr};
use crate::util::permission;

/// Why an operation of the store failed.
///
/// * The operator must act on [`InUse`](Self::InUse), [`OtherNode`](Self::OtherNode),
///   [`UnknownVersion`](Self::UnknownVersion), [`LogMissing`](Self::LogMissing), [`NothingThere`](Self::NothingThere)
///   and [`DiskFull`](Self::DiskFull). Nothing was changed.
/// * [`Io`](Self::Io), [`Database`](Self::Database), [`Corrupt`](Self::Corrupt), [`CorruptBatch`](Self::CorruptBatch),
///   [`State`](Self::State) and [`SnapshotMissing`](Self::SnapshotMissing) are disk failures. When the sink receives
///   one of them, the node must stop, because its last writes might not be durable.
/// * [`WrongContent`](Self::WrongContent), [`WrongDigest`](Self::WrongDigest) and [`WrongSize`](Self::WrongSize) mean
///   that the sender of a file sent bad data. Nothing was stored.
/// * The others mean that the node misused the store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process, or another node in this process, has the directory or the log open.
    #[error("{} is in use by another node: stop that one, or give this one a directory of its own", path.display())]
    InUse {
        /// The directory or the log file.
        path: PathBuf,
    },
    /// The directory holds the data of another node.
    #[error(
        "{} belongs to node {found}, this is {expected}: give each node a directory of its own, or, if the node's \
         address has changed, see `zraft store readdress --help`",
        dir.display()
    )]
    OtherNode {
        /// The log or snapshot directory.
        dir: PathBuf,
        /// The address of the node that it belongs to.
        found: String,
        /// This node's address.
        expected: NodeAddr,
    },
    /// The file has a format that this release does not read.
    #[error(
        "{} has format version {found}, this release reads {supported}: use the release that wrote it",
        path.display()
    )]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version of the file.
        found: u32,
        /// The newest version that this release reads.
        supported: u32,
    },
    /// A node has used the snapshot directory, but the log is missing. Starting with a new log would make the node
    /// forget its votes and entries.
    #[error(
        "{} holds a node's snapshots but {} holds no log: mount or restore the log directory, or start the node \
         with both directories empty: its peers then get their state from the other nodes",
        snapshot_dir.display(),
        log_dir.display()
    )]
    LogMissing {
        /// Where the log should be.
        log_dir: PathBuf,
        /// The directory of the snapshots.
        snapshot_dir: PathBuf,
    },
    /// The disk is full.
    #[error("the disk of {} is full: make room there, then try again", path.display())]
    DiskFull {
        /// The file that could not be written.
        path: PathBuf,
    },
    /// The directory does not contain a node's data.
    #[error("{} holds no data of a node: give the log_dir of one", dir.display())]
    NothingThere {
        /// The directory.
        dir: PathBuf,
    },
    /// A file or directory could not be used.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The database could not be read or written.
    #[error("the database {} failed: {source}; check the disk, then restart the node", path.display())]
    Database {
        /// The file.
        path: PathBuf,
        /// The underlying database error.
        source: Box<redb::Error>,
    },
    /// A file is damaged.
    #[error(
        "{} is damaged: {reason}; restore it, or start the node with log_dir and snapshot_dir empty: its peers then \
         get their state from the other nodes",
        path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A batch of the log is damaged.
    #[error(
        "{} is damaged in batch {seq}: {reason}; restore it, or start the node with log_dir and snapshot_dir empty: \
         its peers then get their state from the other nodes",
        path.display()
    )]
    CorruptBatch {
        /// The log file.
        path: PathBuf,
        /// The number of the batch.
        seq: u64,
        /// What is wrong with it.
        reason: String,
    },
    /// A snapshot that was requested, or that the log refers to, is missing.
    #[error(
        "there is no snapshot {}; if the log needs it, restore it, or start the node with log_dir and snapshot_dir \
         empty: its peers then get their state from the other nodes",
        path.display()
    )]
    SnapshotMissing {
        /// Where it should be.
        path: PathBuf,
    },
    /// A service's state cannot be read. The string gives the reason.
    #[error("the state of the service cannot be read: {0}")]
    State(String),
    /// A component is missing.
    #[error("there is no component {}: upload it again, or fetch it from another node", path.display())]
    ComponentMissing {
        /// Where it should be.
        path: PathBuf,
    },
    /// The received bytes are not the announced snapshot.
    #[error("the received snapshot {position} is invalid: {reason}; it was dropped, request it again")]
    WrongContent {
        /// The position of the announced snapshot.
        position: LogPosition,
        /// What is wrong with the bytes.
        reason: String,
    },
    /// A component's bytes do not match its announced digest.
    #[error("the component has digest {found}, not {expected}; it was dropped, request it again")]
    WrongDigest {
        /// The announced digest.
        expected: Digest,
        /// The digest of the bytes.
        found: Digest,
    },
    /// There are more or fewer bytes than announced, or more than the format can hold.
    #[error("{} should have {expected_bytes} bytes, not {found_bytes}; it was dropped", path.display())]
    WrongSize {
        /// The file.
        path: PathBuf,
        /// The announced size, or the maximum size, in bytes.
        expected_bytes: u64,
        /// The number of bytes found so far.
        found_bytes: u64,
    },
    /// A write is inconsistent with its peer's state. It was not made durable, and the store has stopped.
    #[error("a write of peer {incarnation} does not fit its log: {reason}")]
    WrongWrite {
        /// The peer.
        incarnation: Incarnation,
        /// Describes the inconsistency.
        reason: String,
    },
    /// The peer is not in the store.
    #[error("peer {0} is not in the store")]
    UnknownPeer(Incarnation),
    /// The requested entries are not in the log, or were purged from it.
    #[error("peer {incarnation} has no entry {from}: its log holds {first} up to {last}")]
    NotInLog {
        /// The peer.
        incarnation: Incarnation,
        /// The first requested entry.
        from: Index,
        /// The first entry of the log.
        first: Index,
        /// The last durable entry; before `first` when the log is empty.
        last: Index,
    },
    /// The write queue exceeded its bound. The store has stopped.
    #[error("more than {max_bytes} bytes wait to be written: the disk is too slow for the limits set")]
    QueueFull {
        /// The bound.
        max_bytes: usize,
    },
    /// The store has been closed or has failed.
    #[error("the store is closed")]
    Closed,
    /// The writer thread panicked. The store has stopped.
    #[error("the writer of the log panicked: restart the node and report the panic in its log")]
    WriterPanicked,
}

impl StoreError {
    /// Returns a `map_err` adapter for an I/O error that occurred during `action` on `path`.
    pub(super) fn io(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            kind if is_disk_full(kind) => Self::DiskFull { path: path.to_owned() },
            _ => Self::Io { path: path.to_owned(), action, source: permission::explain(path, source) },
        }
    }

    /// Returns a `map_err` adapter for an error from the database at `path`.
    pub(super) fn database<E: Into<redb::Error>>(path: &Path) -> impl Fn(E) -> Self {
        move |error| match error.into() {
            redb::Error::DatabaseAlreadyOpen | redb::Error::LockProtocolMismatch => {
                Self::InUse { path: path.to_owned() }
            }
            redb::Error::DatabaseClosed => Self::Closed,
            redb::Error::Corrupted(reason) => Self::corrupt(path, reason),
            redb::Error::Io(error) if is_disk_full(error.kind()) => Self::DiskFull { path: path.to_owned() },
            redb::Error::Io(error) if is_damage(error.kind()) => Self::corrupt(path, error.to_string()),
            // No release has written another format, so the file is damaged.
            error @ redb::Error::UpgradeRequired(_) => Self::corrupt(path, error.to_string()),
            source => Self::Database { path: path.to_owned(), source: Box::new(source) },
        }
    }

    /// Describes the damage if this error means that a file is corrupt or unreadable. Returns `None` otherwise.
    pub(super) fn damage(&self) -> Option<String> {
        match self {
            Self::Corrupt { path, reason } => Some(format!("{} is damaged: {reason}", path.display())),
            Self::Database { path, source } => Some(format!("{} cannot be read: {source}", path.display())),
            Self::State(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Checks that `found`, the node that owns `dir`, is the expected one.
    pub(super) fn check_node(dir: &Path, found: String, expected: &NodeAddr) -> Result<(), Self> {
        if found == expected.as_str() {
            return Ok(());
        }
        Err(Self::OtherNode { dir: dir.to_owned(), found, expected: expected.clone() })
    }

    /// Creates the error for a damaged file.
    pub(super) fn corrupt(path: &Path, reason: impl Into<String>) -> Self {
        Self::Corrupt { path: path.to_owned(), reason: reason.into() }
    }
}

/// Whether a system error means that a file is damaged.
fn is_damage(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

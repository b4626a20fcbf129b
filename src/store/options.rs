//! The options of a store.

use std::path::PathBuf;

use crate::types::NodeAddr;

/// The locations and size limits of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The directory of the log and the components. It belongs to one node and is created if it is missing.
    pub log_dir: PathBuf,
    /// The directory of the snapshots. It belongs to one node and is created if it is missing.
    pub snapshot_dir: PathBuf,
    /// The node whose data this is.
    pub node: NodeAddr,
    /// Memory that the store uses while its write queue is empty, in bytes. Half of it is the database's page cache.
    /// The other half is an allowance for the indexes, which grow with the log without a limit: two to six bytes per
    /// entry and eight per batch.
    pub cache_bytes: usize,
    /// Maximum size of a batch, in bytes, as measured by [`Entry::size_bytes`](crate::raft::Entry::size_bytes). Further
    /// operations go into the next batch. A single write can exceed the limit, and entries that a purge moves do not
    /// count towards it.
    pub max_segment_bytes: usize,
    /// How many snapshots of each peer the archive holds; 0 disables the archive.
    pub snapshot_backup_count: usize,
}

impl StoreOptions {
    /// The default of [`max_segment_bytes`](Self::max_segment_bytes): just below a power of two, because the database
    /// pads a row to one.
    pub const DEFAULT_MAX_SEGMENT_BYTES: usize = (4 << 20) - 4096;
}

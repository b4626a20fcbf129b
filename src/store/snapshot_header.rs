//! The header that snapshot files, checkpoints and backups have in common.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::raft::SnapshotMeta;
use crate::types::{ClusterId, Digest, HashChain};

/// Describes the contents of a snapshot file or of a service's checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The cluster that the snapshot belongs to.
    pub cluster: ClusterId,
    /// What Raft needs to continue from it: index, term and membership.
    pub meta: SnapshotMeta,
    /// The digest of the component whose state the snapshot holds.
    pub backend: Digest,
    /// The hash chain at its index.
    pub chain: HashChain,
    /// The rest of the state machine's header. The store does not interpret it.
    pub host: Bytes,
}

//! Requests about the archive of a cluster. They need admin access. Only add variants at the end.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::settings::TargetName;
use crate::types::Index;

/// All but `Probe` go to the leader. Each can be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ArchiveRequest {
    /// Makes one attempt to upload the entries that the archive lacks.
    Flush,
    /// Uploads them, and checks that the target has what a restore needs. If not, the leader takes a base.
    Sync,
    /// Like `Sync`, with a new base in any case.
    Base,
    /// Asks whether the peer's node could continue the archive, which has a base at this entry.
    Probe { base: Index },
    /// Asks which moments in a target lie outside a retention. The archive can be off.
    Expiring { target: TargetName, retention_ms: u64 },
    /// Asks whether a target has an archive of the cluster, even one that is off. If not, the answer is `Off`.
    Find { target: TargetName },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ArchiveAnswer {
    Done,
    /// The cluster has no archive.
    Off,
    /// The target's error.
    Failed(String),
    /// In milliseconds since the Unix epoch.
    Expiring(Option<Range<u64>>),
    /// With the time of the oldest base, if there is one.
    Found {
        location: String,
        oldest_ms: Option<u64>,
    },
}

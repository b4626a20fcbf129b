//! The messages of an erasure, which removes deleted data from a cluster's logs and snapshots.

use serde::{Deserialize, Serialize};

#[cfg(feature = "client")]
use crate::types::ClusterId;
use crate::types::Index;

/// What a cluster's state holds besides the component's own data. Any of it can be a copy of deleted data, and is part of
/// new backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Retained {
    /// The streams that have events.
    pub streams: Vec<RetainedStream>,
    /// How many replies are kept for request IDs.
    pub replies: u64,
    /// When the last of them expires, in milliseconds since the Unix epoch.
    pub replies_expire_ms: Option<u64>,
    /// How many sessions have replies that their clients have yet to acknowledge.
    pub sessions: u64,
    /// How many timers a service has, including its pending requests and unhandled webhooks.
    pub timers: u64,
    /// Whether expired rows, expired events or dropped indexes have yet to be deleted, or whether a backend's freed memory
    /// remains because its hand-over has failed.
    pub has_garbage: bool,
}

/// The events that a stream holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RetainedStream {
    /// The stream's name.
    pub name: String,
    /// All its events are of later entries than this one.
    pub after: Index,
    /// Their size, in bytes.
    pub size_bytes: u64,
}

/// The leader's answer to the first request of an erasure. It travels as JSON, so that it can grow.
#[cfg(feature = "client")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ErasurePoint {
    pub(crate) cluster: ClusterId,
    /// An entry that was appended after the request had arrived.
    pub(crate) index: Index,
    /// As of that entry.
    pub(crate) retained: Retained,
    /// Nodes before version 0.6.0 need none.
    #[serde(default)]
    pub(crate) hand_over: super::HandOver,
}

/// How far a peer has come with trimming its log. Only add variants at the end.
#[cfg(feature = "client")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TrimProgress {
    /// Its store has no earlier entry, and no earlier snapshot but the copies in these files.
    Done { snapshot_copies: Vec<String> },
    /// What it waits for.
    Pending(String),
    /// Why waiting would not help.
    Failed(String),
}

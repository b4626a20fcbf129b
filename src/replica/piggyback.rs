//! The messages between replicas: Raft messages, and the information that replicas attach to them.

use serde::{Deserialize, Serialize};

use crate::feature_level::FeatureLevel;
use crate::machine::StateHash;
use crate::raft::{Envelope, Health};
use crate::types::{HashChain, Index};

/// A Raft message, with optional information from the replica layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerMessage {
    /// The Raft message.
    pub envelope: Envelope,
    /// The additional information, if there is any.
    pub piggyback: Option<Piggyback>,
}

/// Information that replicas add to their Raft messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Piggyback {
    /// From the leader.
    Directive(Directive),
    /// To the leader.
    Report(Report),
    /// To the leader, with a ReadIndex request: the log's time must advance first (see `present`). Requires
    /// [`FeatureLevel::PRESENT_TIME`].
    NeedsTime,
    /// From the leader, while it compares memories. Requires [`FeatureLevel::EXACT_SNAPSHOTS`].
    Marked(Directive, Mark),
    /// To a leader that has marked an entry. Boxed, because it is rare.
    Hashed(Report, Box<HashReport>),
}

/// The leader's instructions for the machine of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directive {
    /// The last entry that the leader has applied: followers may apply up to here.
    pub apply_limit: Index,
    /// The index of the last verdict on entries up to `apply_limit`. A follower that has committed it knows all of
    /// them.
    pub verdict: Index,
    /// The entry after `apply_limit`, if it crashed the leader's component and the followers should retry it.
    pub retry: Option<Index>,
    /// Set for a replica whose state differs from the majority's: the correct hash chain at an entry.
    pub diverged: Option<(Index, HashChain)>,
}

/// The state of a follower's machine.
///
/// It also carries the follower's [health](Self::health), in a form that leaders of all versions understand: none of them
/// hands over to a follower without `applied`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The last entry applied, and the hash chain there; `None` unless the follower is healthy.
    pub applied: Option<(Index, HashChain)>,
    /// An earlier entry and its hash chain, for a leader that does not know its own chain at the last one. A degraded
    /// follower reports its last entry here, and a blocked one nothing.
    pub mark: Option<(Index, HashChain)>,
    /// The entry that the leader asked this follower to retry, and whether it passed. An entry that was already applied
    /// counts as passed.
    pub retry: Option<(Index, bool)>,
    /// Set in quarantine: the replica needs a snapshot that is later than this entry.
    pub needs_after: Option<Index>,
    /// The highest feature level that the replica supports.
    pub level: FeatureLevel,
}

/// The entry at which the leader compares memories (see `memory_check`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The entry.
    pub at: Index,
    /// `None` while the leader waits for hashes.
    pub verdict: Option<MemoryVerdict>,
}

/// What the comparison has found about one replica's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryVerdict {
    /// It is that of a majority, or of all replicas that were compared.
    Equal,
    /// It differs, and the replica keeps it.
    Differs {
        /// Whether a majority has one and the same other memory.
        is_outvoted: bool,
    },
    /// It differs from a majority's, and the replica must take the leader's snapshot.
    Replace,
    /// It has another ancestor than the leader's, and the replica must take the leader's snapshot.
    Adopt,
}

impl MemoryVerdict {
    pub(super) fn replaces(self) -> bool {
        matches!(self, Self::Replace | Self::Adopt)
    }
}

/// A replica's memory at a marked entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashReport {
    /// The entry.
    pub at: Index,
    /// The memory.
    pub fingerprint: Fingerprint,
    /// Whether the replica has recently taken a snapshot after such a comparison, and will not take another.
    pub was_replaced: bool,
}

/// Identifies the instance of a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// See [`Machine::ancestor`](crate::machine::Machine::ancestor).
    pub ancestor: StateHash,
    /// `None` if the instance also serves queries, which change its memory.
    pub hash: Option<StateHash>,
}

impl Report {
    /// Makes a healthy follower count as degraded.
    pub fn degrade(&mut self) {
        self.mark = self.applied.take().or(self.mark);
    }

    /// The follower's health.
    #[must_use]
    pub fn health(&self) -> Health {
        match (self.applied, self.mark) {
            (Some(_), _) => Health::Healthy,
            (None, Some(_)) => Health::Degraded,
            (None, None) => Health::Blocked,
        }
    }
}

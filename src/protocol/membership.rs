//! The members of a cluster and how a client changes them.

use serde::{Deserialize, Serialize};

use super::{PeerFailure, format_failures};
use crate::types::{Index, PeerId};

/// The members of a cluster, as its leader knows them. Each list is sorted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The leader.
    pub leader: PeerId,
    /// The log index of this configuration. A later configuration has a higher index.
    pub index: Index,
    /// The voters. In a joint configuration these are the new voters.
    pub peers: Vec<PeerId>,
    /// The peers that a change in progress adds: learners, and new voters of a joint configuration.
    pub joining: Vec<PeerId>,
    /// The peers that a change in progress removes.
    pub leaving: Vec<PeerId>,
}

impl Membership {
    /// Whether no change is in progress.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.joining.is_empty() && self.leaving.is_empty()
    }
}

/// A change of a cluster's members, by compare-and-set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeMembers {
    /// The new members, in any order.
    pub new: Vec<PeerId>,
    /// The expected current members, in any order. If they differ, nothing is changed.
    pub old: Vec<PeerId>,
}

/// Why the members of a cluster were not changed, or why the change was not seen to complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeRefusal {
    /// The current members differ from the expected ones. Nothing was changed.
    #[error("the peers were not changed: they are {} now, and not the expected ones", format_peers(now))]
    PeersChanged {
        /// The current members.
        now: Vec<PeerId>,
    },
    /// Another change is in progress. Nothing was changed.
    #[error(
        "the peers were not changed: another change is in progress; wait until it completes, or withdraw it by setting \
         the current peers, which works while its new peers catch up"
    )]
    InProgress,
    /// The leader is new and has committed no entry of its term yet. Nothing was changed.
    #[error("the peers were not changed: the leader has only just been elected; try again in a moment")]
    NotStable,
    /// The leader changed before the change began. Nothing was changed.
    #[error("the peers were not changed: the leader changed before the change began; try again")]
    LeaderChanged,
    /// Another change was made before this one could begin. Nothing was changed.
    #[error("the peers were not changed: another change was made meanwhile; look at the peers and try again")]
    NewerExists,
    /// Some new peers could not be created. Nothing was changed, and the nodes have discarded the others.
    #[error("the peers were not changed: {}", format_failures(failures))]
    NotJoined {
        /// Every new peer that could not start, with the reason.
        failures: Vec<PeerFailure>,
    },
    /// The timeout passed before the change could begin. Nothing was changed.
    #[error("the peers were not changed: the new peers were not ready in time")]
    Timeout,
    /// The change has begun, and did not complete within the timeout. It continues.
    #[error(
        "the change has begun, did not complete in time and continues; `zraft status` of the leader's node shows its \
         progress and what hinders it; to withdraw it, set the current peers, which works while its new peers catch up"
    )]
    Unfinished,
    /// The change had begun. Then it was withdrawn, or another change followed before this one was seen to complete.
    #[error("the change was withdrawn or replaced by another; the peers are {} now", format_peers(now))]
    Overtaken {
        /// The current members.
        now: Vec<PeerId>,
    },
    /// The change would give the majority to peers that are in quarantine or have yet to apply the latest upgrade.
    /// Nothing was changed.
    #[error(
        "the peers were not changed: too many of the new ones are in quarantine, or have yet to apply the latest \
         upgrade; they recover by themselves, so try again later"
    )]
    Diverged,
}

impl ChangeRefusal {
    /// Whether the change is worth retrying.
    #[cfg(feature = "client")]
    pub(crate) fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::InProgress
                | Self::NotStable
                | Self::LeaderChanged
                | Self::NewerExists
                | Self::Unfinished
                | Self::PeersChanged { .. }
        )
    }

    /// Whether the change has begun, so that it may be complete or may complete later.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        matches!(self, Self::Unfinished | Self::Overtaken { .. })
    }
}

pub(super) fn format_peers(peers: &[PeerId]) -> String {
    let names: Vec<_> = peers.iter().map(ToString::to_string).collect();
    names.join(", ")
}

//! What the event loop and the coordinator tell each other about changes of a cluster.
//!
//! The coordinator first asks for a *plan*: whether the change is allowed, and what it needs to know for it. It then
//! prepares the other nodes, which takes long, and tells the event loop to begin. What has changed meanwhile is
//! compared with the plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::machine::Genesis;
use crate::node::workers::backup::BackupState;
use crate::protocol::PeerFailure;
use crate::raft::{Configuration, Upgrade};
use crate::store::{Store, StoreError};
use crate::types::{Digest, Incarnation, Index, PeerId, Term};

/// A change of a cluster's members that is allowed.
pub(in crate::node) struct MembershipPlan {
    pub(in crate::node) leader: Incarnation,
    /// The leader's term.
    pub(in crate::node) term: Term,
    /// The present configuration.
    pub(in crate::node) before: Configuration,
    /// What the cluster was created with.
    pub(in crate::node) genesis: Genesis,
    /// The component that the cluster runs, which an upgrade may have changed since.
    pub(in crate::node) component: Digest,
    /// The present voters.
    pub(in crate::node) voters: BTreeMap<Incarnation, PeerId>,
    /// The new peers of the change that this one withdraws.
    pub(in crate::node) withdrawn: Vec<(Incarnation, PeerId)>,
    /// Voters whose files were rolled back or are gone. They leave; a new peer replaces each that is still to be a
    /// member.
    pub(in crate::node) rolled_back: BTreeSet<Incarnation>,
    /// Whether the cluster has the wanted members already.
    pub(in crate::node) is_done: bool,
    /// While this exists, the leader plans no other change.
    pub(in crate::node) permit: Arc<()>,
}

impl MembershipPlan {
    /// The voters whose files are intact.
    pub(in crate::node) fn intact_voters(&self) -> impl Iterator<Item = (&Incarnation, &PeerId)> {
        self.voters.iter().filter(|(incarnation, _)| !self.rolled_back.contains(incarnation))
    }
}

/// A change of a cluster's members that may begin: the new peers exist, and are empty.
pub(in crate::node) struct MembershipChange {
    pub(in crate::node) leader: Incarnation,
    pub(in crate::node) term: Term,
    /// The configuration that the cluster must still have.
    pub(in crate::node) before: Configuration,
    /// The voters that it is to have.
    pub(in crate::node) voters: BTreeMap<Incarnation, PeerId>,
    pub(in crate::node) timeout_ms: u64,
}

/// What the coordinator of an upgrade needs to know.
pub(in crate::node) struct UpgradePlan {
    /// What the cluster was created with, but with its present component and budgets.
    pub(in crate::node) genesis: Genesis,
    pub(in crate::node) leader: PeerId,
    /// All members, including the leader.
    pub(in crate::node) members: Vec<(Incarnation, PeerId)>,
}

/// An upgrade that may begin: the component was sent to the nodes of all members.
pub(in crate::node) struct BeginUpgrade {
    pub(in crate::node) peer: String,
    pub(in crate::node) upgrade: Upgrade,
    /// The members that have the component.
    pub(in crate::node) ready: BTreeSet<Incarnation>,
    /// Why the other members do not have it.
    pub(in crate::node) failures: Vec<PeerFailure>,
    pub(in crate::node) timeout_ms: u64,
}

/// A backup that can be made, from the files of this peer.
pub(in crate::node) struct BackupPlan {
    pub(in crate::node) incarnation: Incarnation,
    pub(in crate::node) peer: PeerId,
    pub(in crate::node) members: Vec<PeerId>,
    /// What the cluster was created with.
    pub(in crate::node) genesis: Genesis,
    pub(in crate::node) store: Store,
    /// Gets the state of the peer's machine. Closed without it if there is no machine.
    pub(in crate::node) state: oneshot::Receiver<Result<BackupState, StoreError>>,
    /// While this exists, the peer keeps the log behind its snapshot.
    pub(in crate::node) log_hold: Arc<()>,
}

/// What the coordinator of a canary needs to know.
pub(in crate::node) struct CanaryPlan {
    pub(in crate::node) peer: PeerId,
    /// What the cluster was created with, but with its present component and budgets.
    pub(in crate::node) genesis: Genesis,
    /// The last entry that the peer's machine has applied.
    pub(in crate::node) applied: Index,
}

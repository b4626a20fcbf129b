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
pub(super) struct MembershipPlan {
    pub(super) leader: Incarnation,
    /// The leader's term.
    pub(super) term: Term,
    /// The present configuration.
    pub(super) before: Configuration,
    /// What the cluster was created with.
    pub(super) genesis: Genesis,
    /// The component that the cluster runs, which an upgrade may have changed since.
    pub(super) component: Digest,
    /// The present voters.
    pub(super) voters: BTreeMap<Incarnation, PeerId>,
    /// The new peers of the change that this one withdraws.
    pub(super) withdrawn: Vec<(Incarnation, PeerId)>,
    /// Voters whose files were rolled back or are gone. They leave; a new peer replaces each that is still to be a
    /// member.
    pub(super) rolled_back: BTreeSet<Incarnation>,
    /// Whether the cluster has the wanted members already.
    pub(super) is_done: bool,
    /// While this exists, the leader plans no other change.
    pub(super) permit: Arc<()>,
}

impl MembershipPlan {
    /// The voters whose files are intact.
    pub(super) fn intact_voters(&self) -> impl Iterator<Item = (&Incarnation, &PeerId)> {
        self.voters.iter().filter(|(incarnation, _)| !self.rolled_back.contains(incarnation))
    }
}

/// A change of a cluster's members that may begin: the new peers exist, and are empty.
pub(super) struct MembershipChange {
    pub(super) leader: Incarnation,
    pub(super) term: Term,
    /// The configuration that the cluster must still have.
    pub(super) before: Configuration,
    /// The voters that it is to have.
    pub(super) voters: BTreeMap<Incarnation, PeerId>,
    pub(super) timeout_ms: u64,
}

/// What the coordinator of an upgrade needs to know.
pub(super) struct UpgradePlan {
    /// What the cluster was created with, but with its present component and budgets.
    pub(super) genesis: Genesis,
    pub(super) leader: PeerId,
    /// All members, including the leader.
    pub(super) members: Vec<(Incarnation, PeerId)>,
}

/// An upgrade that may begin: the component was sent to the nodes of all members.
pub(super) struct BeginUpgrade {
    pub(super) peer: String,
    pub(super) upgrade: Upgrade,
    /// The members that have the component.
    pub(super) ready: BTreeSet<Incarnation>,
    /// Why the other members do not have it.
    pub(super) failures: Vec<PeerFailure>,
    pub(super) timeout_ms: u64,
}

/// A backup that can be made, from the files of this peer.
pub(super) struct BackupPlan {
    pub(super) incarnation: Incarnation,
    pub(super) peer: PeerId,
    pub(super) members: Vec<PeerId>,
    /// What the cluster was created with.
    pub(super) genesis: Genesis,
    pub(super) store: Store,
    /// Gets the state of the peer's machine. Closed without it if there is no machine.
    pub(super) state: oneshot::Receiver<Result<BackupState, StoreError>>,
    /// While this exists, the peer keeps the log behind its snapshot.
    pub(super) log_hold: Arc<()>,
}

/// What the coordinator of a canary needs to know.
pub(super) struct CanaryPlan {
    pub(super) peer: PeerId,
    /// What the cluster was created with, but with its present component and budgets.
    pub(super) genesis: Genesis,
    /// The last entry that the peer's machine has applied.
    pub(super) applied: Index,
}

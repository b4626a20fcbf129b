//! The messages that the event loop and the coordinator exchange about cluster operations.
//!
//! The coordinator first asks for a *plan*, which says whether the operation is allowed and provides the data for it.
//! It then prepares the other nodes, which is slow, and finally tells the event loop to begin. The event loop compares
//! the plan with the current state to detect changes in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::archive::SegmentName;
use crate::machine::Genesis;
use crate::protocol::PeerFailure;
use crate::protocol::erasure::TrimProgress;
use crate::raft::{Configuration, Upgrade};
use crate::replica::SettledLog;
use crate::server::workers::backup::{BackupRefusal, BackupState};
use crate::store::Store;
use crate::types::{Digest, Incarnation, Index, PeerId, Term};

/// An approved membership change.
pub(in crate::server::node) struct MembershipPlan {
    pub(in crate::server::node) leader: Incarnation,
    /// The leader's term.
    pub(in crate::server::node) term: Term,
    /// The current configuration.
    pub(in crate::server::node) before: Configuration,
    /// What the cluster was created with.
    pub(in crate::server::node) genesis: Genesis,
    /// The component that the cluster runs now. It differs from the original one after an upgrade.
    pub(in crate::server::node) component: Digest,
    /// The current voters.
    pub(in crate::server::node) voters: BTreeMap<Incarnation, PeerId>,
    /// The joining peers of the change that this one supersedes.
    pub(in crate::server::node) withdrawn: Vec<(Incarnation, PeerId)>,
    /// Voters whose files were rolled back or lost. They leave the cluster, and those that should remain members are
    /// replaced by new peers.
    pub(in crate::server::node) rolled_back: BTreeSet<Incarnation>,
    /// Whether the cluster already has the desired members.
    pub(in crate::server::node) is_done: bool,
    /// While this exists, the leader plans no other change.
    pub(in crate::server::node) permit: Arc<()>,
}

impl MembershipPlan {
    /// The voters whose files are intact.
    pub(in crate::server::node) fn intact_voters(&self) -> impl Iterator<Item = (&Incarnation, &PeerId)> {
        self.voters.iter().filter(|(incarnation, _)| !self.rolled_back.contains(incarnation))
    }
}

/// A membership change that is ready to begin: the new peers exist, and are empty.
pub(in crate::server::node) struct MembershipChange {
    pub(in crate::server::node) leader: Incarnation,
    pub(in crate::server::node) term: Term,
    /// The configuration that the cluster must still have.
    pub(in crate::server::node) before: Configuration,
    /// The desired voters.
    pub(in crate::server::node) voters: BTreeMap<Incarnation, PeerId>,
    pub(in crate::server::node) timeout_ms: u64,
}

/// What the coordinator of an upgrade needs to know.
pub(in crate::server::node) struct UpgradePlan {
    /// The cluster's genesis, updated with its current component and budgets.
    pub(in crate::server::node) genesis: Genesis,
    pub(in crate::server::node) leader: PeerId,
    /// All members, including the leader.
    pub(in crate::server::node) members: Vec<(Incarnation, PeerId)>,
}

/// An upgrade that is ready to begin: the component has been sent to the nodes of all members.
pub(in crate::server::node) struct BeginUpgrade {
    pub(in crate::server::node) peer: String,
    pub(in crate::server::node) upgrade: Upgrade,
    /// The members that have the component.
    pub(in crate::server::node) ready: BTreeSet<Incarnation>,
    /// Why the other members do not have it.
    pub(in crate::server::node) failures: Vec<PeerFailure>,
    pub(in crate::server::node) timeout_ms: u64,
}

/// An approved backup from the files of this peer.
pub(in crate::server::node) struct BackupPlan {
    pub(in crate::server::node) incarnation: Incarnation,
    pub(in crate::server::node) peer: PeerId,
    pub(in crate::server::node) members: Vec<PeerId>,
    /// What the cluster was created with.
    pub(in crate::server::node) genesis: Genesis,
    pub(in crate::server::node) store: Store,
    /// Receives the state of the peer's machine. Closes without a value if there is no machine.
    pub(in crate::server::node) state: oneshot::Receiver<Result<BackupState, BackupRefusal>>,
    /// While this exists, the peer retains the log entries after its snapshot.
    pub(in crate::server::node) log_hold: Arc<()>,
    /// Keeps the components, which a backup still reads after it has released the log.
    pub(crate) component_hold: Arc<()>,
}

/// What an erasure needs to check the files of a peer.
pub(in crate::server::node) struct TrimPlan {
    pub(in crate::server::node) incarnation: Incarnation,
    pub(in crate::server::node) store: Store,
    /// Set while the replica itself has earlier entries.
    pub(in crate::server::node) unfinished: Option<TrimProgress>,
}

/// What a leader's archiver can upload.
pub(in crate::server::node) struct ArchivePlan {
    pub(in crate::server::node) log: SettledLog,
    /// The last entry that is worth an upload of its own.
    pub(in crate::server::node) needed: Index,
    pub(in crate::server::node) retention_ms: u64,
    pub(in crate::server::node) interval_ms: u64,
    /// The node's time, in milliseconds since the Unix epoch.
    pub(in crate::server::node) wall_ms: u64,
    /// The last entry that any leader is known to have archived.
    pub(in crate::server::node) archived: Index,
    /// When the plan was made, by the event loop's monotonic clock.
    pub(in crate::server::node) made_ms: u64,
}

/// The end of an archive.
pub(in crate::server::node) struct ArchiveProgress {
    pub(in crate::server::node) latest: SegmentName,
    /// The base from which it can be restored.
    pub(in crate::server::node) base: Option<Index>,
    /// When the plan was made that it completes, if it completes one.
    pub(in crate::server::node) complete_ms: Option<u64>,
    /// Why the latest base or deletion has failed, if it has.
    pub(in crate::server::node) failure: Option<String>,
    /// What an operator should know, although the archive works.
    pub(in crate::server::node) warnings: Vec<String>,
}

/// What the coordinator of a canary needs to know.
pub(in crate::server::node) struct CanaryPlan {
    pub(in crate::server::node) peer: PeerId,
    /// The cluster's genesis, updated with its current component and budgets.
    pub(in crate::server::node) genesis: Genesis,
    /// The last entry that the peer's machine has applied.
    pub(in crate::server::node) applied: Index,
}

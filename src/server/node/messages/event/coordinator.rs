//! The steps of operations on whole clusters, which the coordinator and the archivers carry out.

use tokio::sync::oneshot;

use crate::client::survey::Findings;
use crate::machine::Sample;
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::deletion::ArchiveReview;
use crate::protocol::location::{Location, Survey};
use crate::protocol::{ChangeMembers, Membership, PeerFailure, RequestError};
use crate::server::feed::Inspection;
use crate::server::node::messages::plan::{
    ArchivePlan, ArchiveProgress, BackupPlan, BeginUpgrade, CanaryPlan, MembershipChange, MembershipPlan, TrimPlan,
    UpgradePlan,
};
use crate::server::node::messages::replies::ReplyTo;
use crate::server::node::messages::wire::{ClusterSpec, PeerFrame};
use crate::server::workers::backend::trial::order::TrialOrder;
use crate::server::workers::canary::CanaryOrder;
use crate::types::{ClusterId, Digest, Incarnation, Index, NodeAddr, PeerId, Term};

pub(crate) enum CoordinatorEvent {
    /// Reserves the names of peers to be created on this node. Returns the peers that cannot be created.
    ReservePeers { spec: Box<ClusterSpec>, reply: oneshot::Sender<Vec<PeerFailure>> },
    /// Creates the peers that were reserved under this ID.
    StartPeers { id: Incarnation, reply: oneshot::Sender<Result<(), String>> },
    /// A forced deletion has removed a peer, but spared its cluster.
    ClusterContinues(Box<Location>),
    /// The other nodes have answered a survey.
    Surveyed(Box<Surveyed>),
    /// Deletes peers, or their reservations. The reply is sent once that is durable.
    DiscardPeers { peers: Vec<Incarnation>, reply: oneshot::Sender<()> },
    /// Makes these peers campaign immediately if they know no leader. Sent when all peers of a new cluster have
    /// started, or when a leader's process has exited.
    Campaign { peers: Vec<Incarnation> },
    /// Asks whether a new cluster has reached the highest feature level that all its members support. Its leader raises
    /// the level.
    ReachCommonLevel { peer: Incarnation, reply: oneshot::Sender<bool> },
    /// Returns the members of a cluster.
    Members { peer: String, reply: oneshot::Sender<Result<Membership, RequestError>> },
    /// Asks whether a cluster's members may be changed.
    PlanMembership { peer: String, change: ChangeMembers, reply: oneshot::Sender<Result<MembershipPlan, RequestError>> },
    /// Changes a cluster's members as planned.
    ChangeMembership { change: Box<MembershipChange>, reply: oneshot::Sender<Result<(), RequestError>> },
    /// Asks for the leftovers of deleted clusters that had this name.
    Leftovers { peer: String, reply: oneshot::Sender<Vec<Location>> },
    /// The nodes that this one has asked at its start have answered, or had their time.
    DeletionsLearned,
    /// Asks which peers to discard when a cluster is deleted.
    PlanDeletion { peer: String, is_forced: bool, reply: oneshot::Sender<Result<ClusterSpec, RequestError>> },
    /// Transfers leadership to `to`, or else to the most suitable voter.
    TransferLeadership {
        peer: String,
        to: Option<PeerId>,
        timeout_ms: u64,
        reply: oneshot::Sender<Result<PeerId, RequestError>>,
    },
    /// Keeps the fleet from moving a leader in its current term.
    PinLeader { peer: String, reply: oneshot::Sender<bool> },
    /// An upgrade, or a component for one.
    Upgrade(Box<UpgradeEvent>),
    /// A canary.
    Canary(CanaryEvent),
    /// Starts a backup of the peer's current state.
    BeginBackup { peer: String, reply: oneshot::Sender<Result<BackupPlan, RequestError>> },
    /// An event about an archive.
    Archive(Box<ArchiveEvent>),
    /// A step of an erasure.
    Erasure(Box<ErasureEvent>),
}

/// A survey of the other nodes, and its result.
pub(crate) struct Surveyed {
    pub(crate) survey: Survey,
    pub(crate) findings: Findings,
}

/// An event about an upgrade, or about a component for one.
pub(crate) enum UpgradeEvent {
    /// Asks whether a cluster may be upgraded.
    Plan { peer: String, reply: oneshot::Sender<Result<UpgradePlan, RequestError>> },
    /// Tries an upgrade on a copy of a peer's state. The order is dropped if there is no such peer.
    Try { peer: String, order: TrialOrder },
    /// The node of another member asks for a peer's samples. The reply is dropped if it gets none.
    Samples { peer: String, cluster: ClusterId, from: NodeAddr, reply: oneshot::Sender<Vec<Sample>> },
    /// Begins an upgrade.
    Begin { begin: BeginUpgrade, reply: ReplyTo },
    /// Reserves a component that is about to arrive, so that it is kept for a while even though no peer runs it.
    Keep { cluster: ClusterId, component: Digest, reply: oneshot::Sender<()> },
    /// A component is stored and compiled.
    Ready { component: Digest },
    /// No node could provide the component that a peer is waiting for.
    NotFound { incarnation: Incarnation, component: Digest },
    /// The component of a received snapshot is available, so the snapshot's message can be delivered.
    SnapshotUsable { from: NodeAddr, frame: PeerFrame, component: Digest },
}

/// An event about a canary.
pub(crate) enum CanaryEvent {
    /// Asks whether a canary may run alongside this peer.
    Plan { peer: String, reply: oneshot::Sender<Result<CanaryPlan, RequestError>> },
    /// Starts the canary.
    Begin { peer: String, order: CanaryOrder },
}

/// An event about the archive of a cluster.
pub(crate) enum ArchiveEvent {
    /// A leader's archiver asks what it can upload. It gets no reply if it is no longer that peer's.
    Plan { peer: Incarnation, term: Term, reply: oneshot::Sender<Result<ArchivePlan, String>> },
    /// It has uploaded a segment, or has failed to.
    Progress { peer: Incarnation, term: Term, progress: Result<ArchiveProgress, String> },
    /// A cluster was deleted. The reply has the problems.
    Deleted { review: ArchiveReview, reply: oneshot::Sender<Vec<String>> },
    /// An authorized request. The work for it ends when the receiver of the reply is dropped.
    Request { peer: String, request: ArchiveRequest, reply: oneshot::Sender<Result<ArchiveAnswer, RequestError>> },
}

/// A step of an erasure.
pub(crate) enum ErasureEvent {
    /// Looks at a peer's machine. The inspection is dropped if there is none.
    Inspect { peer: String, inspection: Inspection },
    /// Has a peer discard what precedes `index`. If `client` is set, it must be an admin of the cluster.
    Trim { peer: String, client: Option<String>, index: Index, reply: oneshot::Sender<Result<TrimPlan, RequestError>> },
}

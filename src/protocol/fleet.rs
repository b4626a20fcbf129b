//! What the nodes of a fleet tell each other, and their clients.
//!
//! A *fleet* is the nodes that have found each other through `seed_nodes`. All of this is a hint: only a cluster's log is
//! the truth about its members.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::access::Rules;
use crate::feature_level::FeatureLevel;
use crate::protocol::CreateCluster;
use crate::protocol::resources::NodeResources;
use crate::settings::Setting;
use crate::types::{ClusterId, Digest, NodeAddr, PeerId};

/// Separates the name of a peer from the ID of its cluster, in a request that must reach no other cluster.
const ID_SEPARATOR: char = '#';

/// Whether a node takes part in its fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NodeState {
    /// It gets new peers.
    #[default]
    Active,
    /// Its peers are being moved away, and it gets no new ones.
    Draining,
    /// No cluster counts on it, so nobody waits for it while it is down. It gets no new peers.
    Drained,
    /// It is no longer a part of the fleet. If it starts again, it joins as a new node.
    Forgotten,
}

/// A node, as another one of its fleet sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FleetNode {
    /// Its advertised address.
    pub node: NodeAddr,
    /// Whether it takes part.
    pub state: NodeState,
    /// Why it does not answer; `None` if it does.
    pub silence: Option<String>,
    /// What it has last said about itself.
    pub facts: NodeFacts,
    /// The names of its peers, as of its last answer.
    pub names: BTreeSet<String>,
}

/// What a node says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeFacts {
    /// `None` if the node is a zone of its own.
    pub zone: Option<String>,
    /// Its CPU architecture.
    pub architecture: String,
    /// The highest feature level that it supports. `None` if it has never answered.
    pub level: Option<FeatureLevel>,
    /// The name of the issuer with which it has signed its certificate, if it has.
    pub issuer: Option<String>,
    /// The free space of its disk beyond `min_free_bytes`. Zero while that hangs, or while its memory is full.
    pub room_bytes: u64,
    /// How many clusters it leads.
    pub leaders: u64,
    /// Whether it has been running for a while, and could lead more.
    pub may_lead: bool,
}

/// The state of each node that has ever joined. Copies are merged by taking the greater record of each node.
pub(crate) type Roster = BTreeMap<NodeAddr, NodeRecord>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    pub(crate) version: u64,
    pub(crate) state: NodeState,
}

/// Tells fleets apart. Each has a random number from when its first two nodes met, and several if parts of it have
/// started apart.
pub(crate) type Origins = BTreeSet<u64>;

/// The names that a node holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    /// Changes with the entries, and does not repeat after a restart.
    pub(crate) version: u64,
    pub(crate) entries: BTreeSet<CatalogEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CatalogEntry {
    pub(crate) name: String,
    pub(crate) cluster: ClusterId,
    /// Otherwise the name is only reserved, for a peer that is being created.
    pub(crate) is_hosted: bool,
}

/// One node asks another what has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(crate) origins: Origins,
    /// Whether the receiver is one of the sender's seeds. Only that joins nodes without a common origin.
    pub(crate) is_seed: bool,
    pub(crate) roster_digest: Digest,
    /// Left out if the receiver had the same at its last answer.
    pub(crate) roster: Option<Roster>,
    /// The version of the receiver's catalog that the sender has.
    pub(crate) catalog_version: u64,
    /// Set while the sender takes a name. The receiver must then forget which names it has found free.
    pub(crate) is_claim: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PollAnswer {
    pub(crate) origins: Origins,
    /// The seeds that have never answered this node. They might have any name.
    pub(crate) unreached: BTreeSet<NodeAddr>,
    pub(crate) roster_digest: Digest,
    /// This and the catalog are left out if the other node has the same.
    pub(crate) roster: Option<Roster>,
    pub(crate) catalog: Option<Catalog>,
    pub(crate) facts: NodeFacts,
}

/// What nodes add to a [`PollAnswer`] since version 0.4.0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PollExtension {
    /// Left out if the other node has the same.
    pub(crate) resources: Option<NodeResources>,
    pub(crate) deletions_digest: Digest,
}

/// What an HTTP listener must know about a cluster that has no peer on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteAdmission {
    pub(crate) component: Digest,
    pub(crate) admits_anonymous: bool,
    pub(crate) level: FeatureLevel,
}

/// Add new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FleetRequest {
    /// From nodes only.
    Poll(Poll),
    /// Asks for all nodes, after polling them.
    Nodes,
    /// Asks for the peers that have this name, after polling the nodes.
    Find { name: String },
    /// Changes the state of a node, and passes that on before it answers. From administrators only.
    Mark { node: NodeAddr, state: NodeState },
    /// Asks a member how its cluster admits callers. It waits for a while if `known` is still true. From nodes only.
    Admission { peer: String, cluster: ClusterId, known: Option<RemoteAdmission> },
    /// Keeps the leader where an operator has put it, for its term. From nodes only.
    PinLeader { peer: String },
    /// Like a transfer to any peer, but the new leader is not pinned. From administrators only.
    StepDown { peer: String, timeout_ms: u64 },
    /// Like `Request::Create`, without the consent of silent nodes.
    CreateSkippingSilent(CreateCluster),
    /// Like `ExtensionRequest::Restore`, without the consent of silent nodes.
    RestoreSkippingSilent { peers: Vec<PeerId>, changes: Vec<Setting> },
    /// Asks whether the node can relay to another. If so, it sends an empty frame, and ends the stream when that is no
    /// longer true.
    OfferRelay { to: NodeAddr },
    /// The rest of the stream is passed on to another node, in both directions. Any failure resets the stream.
    Relay { to: NodeAddr },
    /// The rest of the stream is from the client with this identity. From nodes only.
    Relayed { identity: String },
    /// Like `Poll`, which is the fallback for nodes of version 0.3.0.
    ExtendedPoll {
        poll: Poll,
        /// That of the receiver's resources, as the sender knows them.
        resources_digest: Option<Digest>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FleetReply {
    Done,
    /// `None` if the node is not of the sender's fleet.
    Poll(Option<PollAnswer>),
    Nodes(Vec<FleetNode>),
    Found(Lookup),
    /// `None` if the node has no such peer, or the peer does not know yet.
    Admission(Option<(RemoteAdmission, Rules)>),
    ExtendedPoll(PollAnswer, Box<PollExtension>),
}

/// What a fleet knows about a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lookup {
    /// `answering` has those of the nodes that have answered their last poll.
    Found { cluster: ClusterId, nodes: BTreeSet<NodeAddr>, answering: BTreeSet<NodeAddr> },
    /// Every node has said that it has no such peer.
    Absent,
    /// Several clusters have the name. The text names them.
    Ambiguous(String),
    /// It is not known whether the cluster exists. The text says why.
    Unknown(String),
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Forgotten => "forgotten",
        })
    }
}

/// The name under which a request reaches a peer only if it belongs to this cluster.
pub(crate) fn qualify(name: &str, cluster: ClusterId) -> String {
    format!("{name}{ID_SEPARATOR}{cluster}")
}

/// The inverse of [`qualify`]. Any other name is returned as it is.
#[cfg(feature = "server")]
pub(crate) fn split_qualified(name: &str) -> (&str, Option<ClusterId>) {
    let split = || {
        let (name, id) = name.split_once(ID_SEPARATOR)?;
        Some((name, Some(ClusterId(u128::from_str_radix(id, 16).ok()?))))
    };
    split().unwrap_or((name, None))
}

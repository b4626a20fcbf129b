//! Administers a fleet: nodes that have found each other through `seed_nodes`.
//!
//! Any node of a fleet answers for any cluster, so a program needs only a cluster's name and some [`Nodes`].
//!
//! ```no_run
//! # async fn example(client: zraft::client::Client, component: bytes::Bytes) -> Result<(), Box<dyn std::error::Error>> {
//! use zraft::client::fleet::{Nodes, Zones};
//! use zraft::client::{LightSession, NewCluster};
//!
//! let nodes: Nodes = "10.0.0.1:7400,10.0.0.2:7400".parse()?;
//! let peers = client.fleet(nodes.clone()).place("acme", 3, Zones::Spread).await?;
//! client.create(NewCluster::new(peers, component)).await?;
//!
//! let acme = LightSession::new(client, nodes.peers("acme")?);
//! acme.write("a command").await?;
//! # Ok(())
//! # }
//! ```

mod census;
mod inventory;
mod moves;
mod names;
mod needs;
mod nodes;

use std::time::Duration;

#[cfg(feature = "server")]
pub(crate) use census::{Census, latest_of_each_cluster, peer_names};
pub use inventory::{Move, Plan};
#[cfg(feature = "server")]
pub(crate) use names::DEFAULT_REPLICAS;
pub use nodes::Nodes;

use crate::client::{CallError, Client, MembershipError};
pub use crate::placement::{PlacementError, Zones};
use crate::protocol::extension::{ExtensionReply, ExtensionRequest};
pub use crate::protocol::fleet::{FleetNode, NodeFacts, NodeState};
use crate::protocol::fleet::{FleetReply, FleetRequest, Lookup};
use crate::types::{NodeAddr, ParseError, PeerId};

/// How long a node may take to answer. It polls all others first.
const TIMEOUT: Duration = Duration::from_secs(45);

/// Administers a fleet through some of its nodes. Cheap to clone.
#[derive(Clone)]
pub struct FleetAdmin {
    client: Client,
    nodes: Nodes,
    /// The moves that plans do not repeat.
    failed: Vec<Move>,
}

/// Why a request to a fleet failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FleetError {
    /// None of the given nodes answers, or the one that does refuses.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The node is a part of no fleet.
    #[error("{0} is in no fleet: set seed_nodes on all nodes, or name the peers as name@host:port")]
    NoFleet(NodeAddr),
    /// The fleet has no such node.
    #[error("{0} is no node of this fleet: `zraft nodes` lists them")]
    NoSuchNode(NodeAddr),
    /// Every node has said that it has no peer of this name.
    #[error("there is no cluster '{0}'")]
    NoSuchCluster(String),
    /// Several clusters have the name. The text names them.
    #[error("{0}")]
    Ambiguous(String),
    /// It is not known whether the cluster exists. The text says why.
    #[error("{0}")]
    Unavailable(String),
    /// The name is not valid.
    #[error(transparent)]
    Name(#[from] ParseError),
    /// There is no place for the peers.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// The cluster's members are no longer those of the plan.
    #[error("its peers have changed since the plan was made")]
    Outdated,
    /// A change of members has failed, or has not ended in time.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// A new cluster cannot have the name of this peer.
    #[error("the cluster '{name}' exists already, as {0}", name = .0.name())]
    Exists(PeerId),
    /// The nodes are no fleet, so a new cluster can use only those that were given.
    #[error(
        "{needed} replicas need {needed} nodes, but the list has {given}, in no fleet: name all nodes, set seed_nodes \
         on them, or ask for fewer replicas"
    )]
    TooFewGiven {
        /// The number of different nodes that were given.
        given: usize,
        /// The number of replicas.
        needed: usize,
    },
}

impl Client {
    /// Returns the administrative calls for the fleet of these nodes. One reachable node is enough.
    #[must_use]
    pub fn fleet(&self, nodes: Nodes) -> FleetAdmin {
        // It touches each cluster briefly, so following them would only keep the nodes busy.
        FleetAdmin { client: self.without_directory(), nodes, failed: Vec::new() }
    }

    /// Returns `None` if the node is in no fleet.
    pub(crate) async fn ask_fleet(
        &self,
        node: &NodeAddr,
        request: FleetRequest,
        timeout: Duration,
    ) -> Result<Option<FleetReply>, CallError> {
        match self.call_reconnecting(node, ExtensionRequest::Fleet(request), timeout).await? {
            Some(ExtensionReply::Fleet(reply)) => Ok(Some(reply)),
            Some(_) => Err(CallError::Mismatched { node: node.clone() }),
            None => Ok(None),
        }
    }
}

#[cfg(feature = "server")]
impl Client {
    /// Like [`ask_fleet`](Self::ask_fleet), for a request that waits. Gives up as soon as the node is silent or stops.
    pub(crate) async fn watch_fleet(
        &self,
        node: &NodeAddr,
        request: FleetRequest,
        timeout: Duration,
    ) -> Option<FleetReply> {
        /// Polls keep the connection busier than this, so a live node is not probed.
        const PROBE_INTERVAL: Duration = Duration::from_secs(4);

        let connection = self.node_connection(node, Self::SILENCE_TIMEOUT).await.ok()?;
        connection.while_available(PROBE_INTERVAL, self.ask_fleet(node, request, timeout)).await.ok()?
    }
}

impl FleetAdmin {
    /// Lists the nodes of the fleet. Any client may call this.
    ///
    /// # Errors
    /// [`FleetError`].
    pub async fn nodes(&self) -> Result<Vec<FleetNode>, FleetError> {
        match self.ask(FleetRequest::Nodes).await? {
            (_, FleetReply::Nodes(nodes)) => Ok(nodes),
            (node, _) => Err(CallError::Mismatched { node }.into()),
        }
    }

    /// Returns the peers that have this name. Any client may call this.
    ///
    /// # Errors
    /// [`FleetError`].
    pub async fn find(&self, name: &str) -> Result<Vec<PeerId>, FleetError> {
        match self.ask(FleetRequest::Find { name: name.to_owned() }).await? {
            (_, FleetReply::Found(Lookup::Found { nodes, .. })) => {
                Ok(nodes.into_iter().map(|node| PeerId::new(name, node)).collect::<Result<_, _>>()?)
            }
            (_, FleetReply::Found(Lookup::Absent)) => Err(FleetError::NoSuchCluster(name.to_owned())),
            (_, FleetReply::Found(Lookup::Ambiguous(text))) => Err(FleetError::Ambiguous(text)),
            (_, FleetReply::Found(Lookup::Unknown(text))) => Err(FleetError::Unavailable(text)),
            (node, _) => Err(CallError::Mismatched { node }.into()),
        }
    }

    /// Changes the state of a node. It does not check that the node is empty, or has stopped. Needs an admin certificate.
    ///
    /// # Errors
    /// [`FleetError`].
    pub async fn set_state(&self, node: &NodeAddr, state: NodeState) -> Result<(), FleetError> {
        if self.nodes().await?.iter().all(|known| known.node != *node) {
            return Err(FleetError::NoSuchNode(node.clone()));
        }
        self.ask(FleetRequest::Mark { node: node.clone(), state }).await.map(drop)
    }

    /// Asks the first node that answers.
    async fn ask(&self, request: FleetRequest) -> Result<(NodeAddr, FleetReply), FleetError> {
        let mut nodes = self.nodes.as_slice().to_vec();
        nodes.sort_by_key(|node| !self.client.is_connected(node));

        let mut first_error = None;
        for node in nodes {
            let error = match self.client.ask_fleet(&node, request.clone(), TIMEOUT).await {
                Ok(Some(reply)) => return Ok((node, reply)),
                Ok(None) => FleetError::NoFleet(node),
                Err(error) => error.into(),
            };
            first_error.get_or_insert(error);
        }
        Err(first_error.expect("a list of nodes is not empty"))
    }
}

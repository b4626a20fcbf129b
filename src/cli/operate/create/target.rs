//! Where `zraft create` puts a cluster: on the peers that are given, or on nodes that it chooses for a name.

use std::collections::BTreeSet;
use std::str::FromStr;

use clap::Args;

use crate::cli::common::connect::{Identity, is_name};
use crate::cli::common::fleet::{Via, ZoneFlag};
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::runtime::block_on;
use crate::client::fleet::{DEFAULT_REPLICAS, FleetAdmin, FleetError, Nodes, PlacementError};
use crate::protocol::MAX_PEERS;
use crate::protocol::resources::Resource;
use crate::types::{ParseError, PeerId};

#[derive(Debug, Args)]
pub(super) struct Target {
    /// The cluster's name, to have its nodes chosen among those of a fleet, or else of --nodes. Or its peers, separated by
    /// spaces or commas: name@host:port. The node of the first one coordinates the creation.
    #[arg(required = true, value_delimiter = ',')]
    peers: Vec<PeerOrName>,
    /// The number of peers of a cluster that is given by its name, or as name@host:port with any node. [default: 3, or
    /// one on each of at least 3 nodes without a fleet]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=MAX_PEERS as i64))]
    replicas: Option<u8>,
    #[command(flatten)]
    zones: ZoneFlag,
    #[command(flatten)]
    via: Via,
}

#[derive(Clone, Debug)]
enum PeerOrName {
    Peer(PeerId),
    Name(String),
}

impl FromStr for PeerOrName {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if is_name(text) { Ok(Self::Name(text.to_owned())) } else { text.parse().map(Self::Peer) }
    }
}

impl Target {
    /// The nodes among whose fleet the peers are chosen, if they are.
    pub(super) fn nodes(&self) -> Option<Nodes> {
        match (&self.peers[..], self.replicas) {
            ([PeerOrName::Name(_)], _) => self.via.nodes().ok().cloned(),
            ([PeerOrName::Peer(peer)], Some(_)) => Some(peer.node().clone().into()),
            _ => None,
        }
    }

    /// Returns the peers. For a name that `may_exist` and does, those are its present ones.
    pub(super) fn peers(&self, identity: &Identity, may_exist: bool) -> Result<Vec<PeerId>, Failure> {
        let (name, nodes) = match (&self.peers[..], self.replicas) {
            ([PeerOrName::Name(name)], _) => {
                (name.as_str(), self.via.nodes().map_err(|it| it.with_advice(AS_PEERS))?.clone())
            }
            ([PeerOrName::Peer(peer)], Some(_)) => (peer.name(), Nodes::from(peer.node().clone())),
            (_, Some(_)) => return Err(Failure::usage("--replicas takes one name, and chooses the peers itself")),
            (peers, None) => return peers.iter().map(as_peer).collect(),
        };

        block_on(async {
            let node_count = nodes.as_slice().len();
            let fleet = identity.client()?.fleet(nodes);
            let replicas = self.replicas.map(usize::from);
            match fleet.resolve(name).await {
                Ok(peers) if may_exist => {
                    warn_of_other_size(&fleet, name, peers.len(), replicas, node_count).await;
                    return Ok(peers);
                }
                Ok(peers) => return Err(FleetError::Exists(peers[0].clone()).into()),
                // The creation asks all nodes again, and says what to do about silent ones.
                Err(FleetError::NoSuchCluster(_) | FleetError::Unavailable(_)) => {}
                Err(error) => return Err(error.into()),
            }

            match place(&fleet, name, replicas, self.zones, &BTreeSet::new()).await {
                // A concurrent creation has just won.
                Err(failure) if may_exist && failure.is_name_taken() => Ok(fleet.resolve(name).await?),
                placed => placed,
            }
        })
    }
}

/// Warns if an existing cluster has another number of peers than a new one would get.
async fn warn_of_other_size(fleet: &FleetAdmin, name: &str, size: usize, replicas: Option<usize>, node_count: usize) {
    let mut expected = replicas.unwrap_or(DEFAULT_REPLICAS);
    if replicas.is_none() && node_count > expected && matches!(fleet.find(name).await, Err(FleetError::NoFleet(_))) {
        expected = node_count;
    }
    if size != expected {
        complain(format_args!("warning: '{name}' has {size} peers, and not {expected}"));
    }
}

/// Chooses the peers of a new cluster.
pub(in crate::cli) async fn place(
    fleet: &FleetAdmin,
    name: &str,
    replicas: Option<usize>,
    zones: ZoneFlag,
    used: &BTreeSet<Resource>,
) -> Result<Vec<PeerId>, Failure> {
    fleet.place_new(name, replicas, zones.zones(), used).await.map_err(|error| match error {
        FleetError::Placement(PlacementError::TooFewZones) => {
            Failure::from(error).with_advice("see `zraft nodes`, or pass --ignore-zones")
        }
        FleetError::Placement(_) => Failure::from(error).with_advice("see `zraft nodes`, or lower --replicas"),
        FleetError::TooFewGiven { .. } => Failure::from(error).with_advice("--replicas sets the number of peers"),
        error => error.into(),
    })
}

const AS_PEERS: &str = "or write each peer as name@host:port";

fn as_peer(given: &PeerOrName) -> Result<PeerId, Failure> {
    match given {
        PeerOrName::Peer(peer) => Ok(peer.clone()),
        PeerOrName::Name(name) => Err(Failure::usage(ParseError::Peer(name.clone()).to_string())),
    }
}

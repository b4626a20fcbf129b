//! What the bare name of a cluster stands for, for the command line and for [`Zraft`](crate::Zraft).
//!
//! A fleet knows its names, and keeps them unique. Nodes that are no fleet know only their own peers. There, the given
//! nodes stand for the fleet, so all of them must answer before a name counts as free.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use crate::client::SessionError;
use crate::client::admin::fleet::{FleetAdmin, FleetError, Zones};
use crate::client::boxed::BoxFuture;
use crate::protocol::location::Location;
use crate::protocol::resources::Resource;
use crate::types::{NodeAddr, PeerId};

/// The fewest replicas that tolerate a failure.
pub(crate) const DEFAULT_REPLICAS: usize = 3;

/// Once a cluster is found, the other nodes get this long to report a namesake. One of them might be down.
const NAMESAKE_TIMEOUT: Duration = Duration::from_millis(250);

/// What one node says about a name.
enum Finding {
    /// The verdict of its whole fleet.
    OfFleet(Result<Vec<PeerId>, FleetError>),
    /// It is in no fleet, and has this peer or has led to it.
    Running(Box<Location>),
    /// It is in no fleet, and knows no such cluster.
    Absent,
}

impl FleetAdmin {
    /// Like [`find`](Self::find), but also on nodes that are no fleet.
    #[inline(never)]
    pub(crate) fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<PeerId>, FleetError>> {
        Box::pin(async move {
            let peers = self.nodes.peers(name)?;
            let mut findings: FuturesUnordered<_> = peers.into_iter().map(|peer| self.look_up(peer)).collect();
            let mut errors = Vec::new();
            let mut latest = loop {
                match findings.next().await {
                    Some(Ok(Finding::OfFleet(verdict))) => return verdict,
                    Some(Ok(Finding::Running(location))) => break location,
                    Some(Ok(Finding::Absent)) => {}
                    Some(Err(error)) => errors.push(error),
                    None => return Err(self.not_found(name, errors)),
                }
            };

            while let Ok(Some(finding)) = timeout(NAMESAKE_TIMEOUT, findings.next()).await {
                let Ok(Finding::Running(other)) = finding else { continue };
                if other.cluster != latest.cluster {
                    return Err(FleetError::Ambiguous(format!(
                        "the name '{name}' is ambiguous: {} and {} belong to different clusters",
                        latest.peer, other.peer
                    )));
                }
                if other.index > latest.index {
                    latest = other;
                }
            }

            // A peer that is joining may know no members yet.
            Ok(if latest.members.is_empty() { vec![latest.peer] } else { latest.members.into_iter().collect() })
        })
    }

    /// Like [`place_using`](Self::place_using), but also on nodes that are no fleet. There, the default is a replica on
    /// each given node.
    pub(crate) async fn place_new(
        &self,
        name: &str,
        replicas: Option<usize>,
        zones: Zones,
        used: &BTreeSet<Resource>,
    ) -> Result<Vec<PeerId>, FleetError> {
        match self.place_using(name, replicas.unwrap_or(DEFAULT_REPLICAS), zones, used).await {
            Err(FleetError::NoFleet(_)) => self.place_on_given(name, replicas).await,
            placed => placed,
        }
    }

    async fn place_on_given(&self, name: &str, replicas: Option<usize>) -> Result<Vec<PeerId>, FleetError> {
        match self.resolve(name).await {
            Ok(peers) if !peers.is_empty() => return Err(FleetError::Exists(peers[0].clone())),
            Ok(_) | Err(FleetError::NoSuchCluster(_)) => {}
            Err(error) => return Err(error),
        }

        // Two addresses can lead to one node. The sorted order makes concurrent creations meet on the first node, which
        // refuses all but one.
        let statuses = try_join_all(self.nodes.as_slice().iter().map(|node| self.client.status(node)));
        let nodes: BTreeSet<NodeAddr> = statuses.await?.into_iter().map(|status| status.node).collect();
        let needed = replicas.unwrap_or(nodes.len().max(DEFAULT_REPLICAS));
        if nodes.len() < needed {
            return Err(FleetError::TooFewGiven { given: nodes.len(), needed });
        }
        Ok(nodes.into_iter().take(needed).map(|node| PeerId::new(name, node)).collect::<Result<_, _>>()?)
    }

    /// Asks the node of `peer`. After an error, another node might know more.
    async fn look_up(&self, peer: PeerId) -> Result<Finding, FleetError> {
        match self.client.fleet(peer.node().clone().into()).find(peer.name()).await {
            Err(FleetError::NoFleet(_)) => {}
            Err(error @ (FleetError::Call(_) | FleetError::Unavailable(_))) => return Err(error),
            verdict => return Ok(Finding::OfFleet(verdict)),
        }

        let is_running = |view: &Location| view.incarnation().is_some() && view.peer.name() == peer.name();
        match self.client.admin(vec![peer.clone()]).locate_preferring(&is_running).await {
            Ok((_, location)) if is_running(&location) => Ok(Finding::Running(Box::new(location))),
            Err(SessionError::Call(error)) => Err(error.into()),
            _ => Ok(Finding::Absent),
        }
    }

    /// The error for a name that no node has found, when some have failed with these errors.
    fn not_found(&self, name: &str, errors: Vec<FleetError>) -> FleetError {
        let has_answers = errors.len() < self.nodes.as_slice().len();
        // A fleet's own explanation says more than a failed call.
        match errors.into_iter().min_by_key(|error| matches!(error, FleetError::Call(_))) {
            None => FleetError::NoSuchCluster(name.to_owned()),
            Some(error) if has_answers => {
                FleetError::Unavailable(format!("it is not known whether there is a cluster '{name}': {error}"))
            }
            Some(error) => error,
        }
    }
}

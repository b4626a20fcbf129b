//! Keeps one cluster from taking another's name. Requests are routed by name, so it would receive the other's writes.

use std::collections::BTreeSet;

use crate::client::survey::Reach;
use crate::protocol::location::{Location, Presence, Survey};
use crate::protocol::{ChangeRefusal, NodeRefusal, PeerFailure, RequestError};
use crate::server::fleet::{ClaimRefusal, Fleet};
use crate::server::node::coordinator::Coordinator;
use crate::server::node::messages::plan::MembershipPlan;
use crate::server::node::messages::wire::{ClusterSpec, shorten_reason};
use crate::server::node::network::NodeCallError;
use crate::types::{NodeAddr, PeerId};

impl Coordinator {
    /// Asks every node of the fleet for the names of these peers that their cluster does not have yet.
    pub(super) async fn claim_names(&self, spec: &ClusterSpec) -> Vec<PeerFailure> {
        let members = spec.introduction.iter().flat_map(|introduction| &introduction.peers);
        let held: Vec<_> = members.filter(|(id, _)| !spec.contains_any(&[**id])).map(|(_, peer)| peer.name()).collect();
        let new: Vec<_> = spec.peers.iter().map(|(_, peer)| peer).filter(|peer| !held.contains(&peer.name())).collect();
        let (Some(fleet), Some(first)) = (&self.fleet, new.first()) else { return Vec::new() };

        let names = new.iter().map(|peer| peer.name().to_owned()).collect();
        let Err(refusal) = fleet.claim(&names, spec.cluster, self.skips_silent).await else { return Vec::new() };
        let peer = match &refusal {
            ClaimRefusal::Taken { name, node } => {
                new.iter().find(|peer| peer.name() == name.as_str()).unwrap_or(first).on(node.clone())
            }
            _ => PeerId::clone(first),
        };
        vec![PeerFailure { peer, reason: shorten_reason(&encode_refusal(&refusal)) }]
    }

    /// Checks a change by a client that administers only this cluster: its new peers must have a name that this cluster
    /// has, and no other.
    pub(super) async fn check_names_are_own(
        &self,
        plan: &MembershipPlan,
        new: &BTreeSet<PeerId>,
    ) -> Result<(), RequestError> {
        let refused = |peer: &PeerId, problem: String| RequestError::Invalid {
            reason: format!("adding {peer} needs an admin certificate, because {problem}"),
        };
        let own: BTreeSet<_> = plan.voters.values().map(PeerId::name).collect();
        let added: Vec<_> = new.iter().filter(|peer| !plan.voters.values().any(|voter| voter == *peer)).collect();
        if let Some(peer) = added.iter().find(|peer| !own.contains(peer.name())) {
            let own = Vec::from_iter(own).join("' or '");
            return Err(refused(peer, format!("the peers of this cluster are named '{own}'")));
        }
        if added.is_empty() {
            return Ok(());
        }

        let survey = Survey { names: added.iter().map(|peer| peer.name().to_owned()).collect(), ..Survey::default() };
        let seeds = self.fleet.iter().flat_map(Fleet::seed_nodes);
        let nodes = added.iter().map(|peer| peer.node().clone()).chain(seeds).collect();
        let findings = self.survey(survey, nodes, Reach::AllNodes).await?;
        for other in findings.peers().filter(|view| view.cluster != plan.genesis.cluster) {
            if let Some(peer) = added.iter().find(|peer| peer.name() == other.peer.name()) {
                return Err(refused(peer, format!("{} belongs to another cluster of that name", other.peer)));
            }
        }

        // A silent node might have such a cluster, unless this one holds the name there. So a lost peer can be replaced.
        let is_voter = |peer: PeerId| plan.voters.values().any(|voter| *voter == peer);
        let holds_names = |node: &NodeAddr| added.iter().all(|peer| is_voter(peer.on(node.clone())));
        let Some((node, error)) = findings.failed.iter().find(|(node, _)| !holds_names(node)) else { return Ok(()) };
        if let Some(peer) = added.iter().find(|peer| peer.node() == node) {
            let failure = PeerFailure { peer: PeerId::clone(peer), reason: shorten_reason(&error.to_string()) };
            return Err(RequestError::NotChanged(ChangeRefusal::NotJoined { failures: vec![failure] }));
        }
        Err(refused(added[0], format!("{node} does not answer, and might have another cluster of that name")))
    }

    /// Checks that no new peer on this node takes the name of a former or lost one whose cluster still runs under that
    /// name. Clients of that cluster still come here.
    pub(super) async fn check_names_are_free(&self, spec: &ClusterSpec) -> Result<(), NodeCallError> {
        let is_claim =
            |it: &Location| matches!(it.presence, Presence::Left | Presence::Missing) && it.cluster != spec.cluster;
        for (_, peer) in spec.peers.iter().filter(|(_, peer)| *peer.node() == self.node) {
            let Some(claim) = self.locate(peer).await.filter(is_claim) else { continue };
            let findings = self.survey_cluster(claim.cluster, Reach::Members).await;
            let findings = findings.map_err(|error| NodeCallError::Refused(error.to_string()))?;
            // A cluster that has moved keeps its name during an election. One that has lost this peer might never have
            // another, and is restored under its name.
            let has_moved = claim.presence == Presence::Left && findings.has_majority(claim.cluster);
            if let Some(owner) =
                findings.peers().find(|view| (has_moved || view.is_current()) && view.peer.name() == peer.name())
            {
                let reason = format!(
                    "this node redirects the clients of '{}' to another cluster, that of {}: choose another name, or \
                     delete that cluster",
                    peer.name(),
                    owner.peer
                );
                return Err(NodeCallError::Peers(vec![PeerFailure { peer: peer.clone(), reason }]));
            }
        }
        Ok(())
    }
}

fn encode_refusal(refusal: &ClaimRefusal) -> String {
    match refusal {
        ClaimRefusal::Taken { name, .. } => NodeRefusal::NameTaken { name, limitation: None }.encode(),
        ClaimRefusal::Silent { node, reason } => {
            let details = format!(
                "({reason}); start it, or drain it with `zraft drain {node}`; `zraft create --skip-silent` goes on \
                 without it, at the risk of two clusters with one name"
            );
            NodeRefusal::SilentNode { node: node.as_str(), details: &details }.encode()
        }
        ClaimRefusal::OtherRoster(node) => NodeRefusal::OtherRoster { node: node.as_str() }.encode(),
        ClaimRefusal::Slow => NodeRefusal::SlowFleet.encode(),
    }
}

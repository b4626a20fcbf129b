//! The event loop's part in a fleet: it publishes this node's names, and redirects clients.

use crate::protocol::RequestError;
use crate::protocol::fleet::{CatalogEntry, Lookup};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::workers::restoration::lineage::is_restored_from;
use crate::types::{ClusterId, PeerId};

impl EventLoop {
    pub(super) fn publish_catalog(&self) {
        let Some(fleet) = &self.parts.coordinator.fleet else { return };
        let entry =
            |peer: &PeerId, cluster, is_hosted| CatalogEntry { name: peer.name().to_owned(), cluster, is_hosted };

        let named = self.peers.values().filter(|peer| !peer.is_leftover());
        let hosted = named.map(|peer| entry(&peer.record.peer, peer.cluster(), true));
        let reserved = self.creations.specs().flat_map(|spec| {
            let here = spec.peers.iter().filter(|(_, peer)| *peer.node() == self.parts.node);
            here.map(|(_, peer)| entry(peer, spec.cluster, false))
        });
        fleet.publish(hosted.chain(reserved).collect());
    }

    /// Warns if the nodes of a lost cluster have joined the fleet that has restored it. Nobody has deleted it, so it serves.
    pub(super) fn revival_warnings(&self) -> Vec<String> {
        let Some(fleet) = &self.parts.coordinator.fleet else { return Vec::new() };
        let mut warnings = Vec::new();
        for name in self.peers.names() {
            let clusters = fleet.clusters_named(name);
            for (original, node) in &clusters {
                if clusters.keys().any(|other| other != original && is_restored_from(*other, *original)) {
                    warnings.push(format!(
                        "'{name}' was restored, but its original is back, and takes the writes that reach its nodes: \
                         back up {name}@{node}, and delete it"
                    ));
                }
            }
        }
        warnings
    }

    /// The fleet's answer to a request for a peer that is not here. `None` if it knows that there is no such cluster.
    pub(super) fn fleet_redirect(&self, name: &str, cluster: Option<ClusterId>) -> Option<RequestError> {
        let fleet = self.parts.coordinator.fleet.as_ref()?;
        let here = PeerId::new(name, self.parts.node.clone()).ok()?;
        let member = match fleet.try_find(name, cluster) {
            Some(Lookup::Absent) => return None,
            Some(Lookup::Ambiguous(reason)) => return Some(RequestError::Invalid { reason }),
            Some(Lookup::Found { answering, .. }) => {
                let choice = (self.round_us as usize).checked_rem(answering.len());
                choice.and_then(|choice| answering.into_iter().nth(choice))
            }
            Some(Lookup::Unknown(_)) | None => None,
        };
        // Without a member, clients of all versions try again after a pause.
        Some(RequestError::NotLeader { leader: member.map(|node| here.on(node)) })
    }

    /// Sends the clients of a new peer to its leader, or to another node of its cluster, until it has joined.
    pub(super) fn joining_redirect(&self, name: &str) -> Option<RequestError> {
        let peer = self.peers.get(&self.incarnation_named(name)?)?;
        let own = peer.check_has_joined().err().filter(|_| !peer.replica.raft().is_leader())?;
        let leads_on = |error: &RequestError| matches!(error, RequestError::NotLeader { leader: Some(_) });
        let of_fleet = || self.fleet_redirect(peer.record.peer.name(), Some(peer.cluster())).filter(leads_on);
        Some(own).filter(leads_on).or_else(of_fleet)
    }
}

//! Tells clients and other nodes where clusters are, including those that no longer have a peer here.

use crate::protocol::RequestError;
use crate::protocol::fleet::split_qualified;
use crate::protocol::location::{Location, Presence, Survey, SurveyAnswer};
use crate::server::fleet::Fleet;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::WatchedLocation;
use crate::server::node::peer::HostedPeer;
use crate::types::{ClusterId, PeerId};

impl EventLoop {
    /// Returns the location for a name. If the peer is here, the receiver reports when that changes.
    pub(super) fn locate(&self, name: &str) -> WatchedLocation {
        match self.hosted(name) {
            Some(peer) => (Some(peer.location()), Some(peer.location_version.subscribe())),
            None => {
                let deleted = |peer: &HostedPeer| Location { presence: Presence::Deleted, ..peer.location() };
                let leftover = || self.leftovers_named(name).next().map(deleted);
                (self.parts.discovery.absent_peer(name).or_else(leftover), None)
            }
        }
    }

    pub(super) fn answer_survey(&self, survey: &Survey) -> SurveyAnswer {
        // A leftover is nobody's namesake, and counts on no node.
        let is_shown = |peer: &&HostedPeer| !peer.is_leftover() || survey.clusters.contains(&peer.cluster());
        let hosted = self.peers.values().filter(is_shown).map(HostedPeer::location);
        let all = hosted.chain(self.missing_locations()).chain(self.parts.discovery.former_peers().cloned());
        let of_fleet = self.parts.coordinator.fleet.iter().flat_map(Fleet::answering);
        survey.answer(self.parts.node.clone(), all, self.parts.network.live_nodes().cloned().chain(of_fleet).collect())
    }

    /// The error for a request to a peer that is not here. Clients of all versions follow the redirect.
    pub(super) fn absence_error(&self, name: &str) -> RequestError {
        let (name, cluster) = split_qualified(name);
        let of_fleet = match self.fleet_redirect(name, cluster) {
            Some(RequestError::NotLeader { leader: Some(holder) }) if cluster.is_none() => {
                let Some(renamed) = self.renamed_cluster(name) else {
                    return RequestError::NotLeader { leader: Some(holder) };
                };
                let reason = format!(
                    "the cluster that was named '{name}' on this node is now {renamed}, and {holder} belongs to \
                     another one; use one of these two"
                );
                return RequestError::Invalid { reason };
            }
            Some(error @ (RequestError::NotLeader { leader: Some(_) } | RequestError::Invalid { .. })) => return error,
            unsure => unsure,
        };

        let location = self.parts.discovery.absent_peer(name).filter(|location| location.presence != Presence::Deleted);
        let location = location.filter(|location| cluster.is_none_or(|cluster| cluster == location.cluster));
        // Leftovers would send a client to each other until its deadline.
        let location = location.filter(|it| self.leftovers_named(name).all(|peer| peer.cluster() != it.cluster));
        let others = location.iter().flat_map(|it| it.members.iter().filter(|member| **member != it.peer));
        let others: Vec<_> = others.collect();
        // Any one of them might be down, so the choice varies.
        match (self.round_us as usize).checked_rem(others.len()) {
            Some(choice) => RequestError::NotLeader { leader: Some(others[choice].clone()) },
            None => of_fleet
                .unwrap_or_else(|| RequestError::NoSuchPeer { name: name.to_owned(), node: self.parts.node.clone() }),
        }
    }

    /// A peer of the living cluster that had this name here, if it has another one now.
    fn renamed_cluster(&self, name: &str) -> Option<PeerId> {
        let fleet = self.parts.coordinator.fleet.as_ref()?;
        let former = self.parts.discovery.former_peer(name)?;
        let lives_as = |name: &str| fleet.has_heard_of(name, Some(former.cluster));
        former.members.iter().find(|member| lives_as(member.name())).filter(|_| !lives_as(name)).cloned()
    }

    /// The peers that other nodes count on, and that do not exist.
    pub(super) fn missing_locations(&self) -> Vec<Location> {
        let mut locations = self.parts.discovery.missing_peers();
        locations.retain(|location| self.hosted_of(location.cluster, location.peer.name()).is_none());
        locations
    }

    pub(super) fn hosted(&self, name: &str) -> Option<&HostedPeer> {
        self.peers.get(&self.peers.holder_of(name)?)
    }

    pub(super) fn hosted_of(&self, cluster: ClusterId, name: &str) -> Option<&HostedPeer> {
        self.hosted(name).filter(|peer| peer.cluster() == cluster)
    }

    /// Remembers a former peer, unless another one has its name.
    pub(super) fn record_departure(&mut self, location: Location) {
        if self.peers.holder_of(location.peer.name()).is_none() {
            self.parts.discovery.record_departure(location, self.round_times.compared.wall_ms);
        }
    }

    /// Passes changes of the absent peers on to the disk and the HTTP listener.
    pub(super) fn publish_absent_peers(&self) {
        let discovery = &self.parts.discovery;
        self.parts.hints.send_if_modified(|saved| discovery.update_hints(saved));
        self.admissions.set_elsewhere(discovery.names_elsewhere(), discovery.may_lack_names());
        self.admissions.set_awaits_leaders(discovery.awaits_leaders());
    }
}

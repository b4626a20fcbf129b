//! What a client has learned about the members of one cluster.

use std::collections::BTreeSet;

use crate::protocol::MAX_PEERS;
use crate::protocol::location::{Location, Presence};
use crate::types::{ClusterId, PeerId};

/// Maximum number of learned peers: enough for all members during a change, and as many from outdated views.
pub(super) const MAX_KNOWN_PEERS: usize = 4 * MAX_PEERS;

/// A list of peers stands for the cluster that is found there at first, until that cluster is gone.
pub(super) struct ClusterView {
    given: Vec<PeerId>,
    /// The given peers that were members once, or belong to another cluster. They are dropped unless they are members.
    /// The others might be aliases, such as tunnels.
    confirmed: BTreeSet<PeerId>,
    /// The other clusters that given peers have belonged to while this one was running.
    namesakes: BTreeSet<ClusterId>,
    members: Vec<PeerId>,
    /// The peers that outdated views have named. They get no requests: another cluster might have their names by now.
    leads: Vec<PeerId>,
    cluster: Option<ClusterId>,
    /// The cluster that was followed before. Former members point to it until they notice that it is gone.
    previous: Option<ClusterId>,
}

impl ClusterView {
    pub(super) fn new(given: Vec<PeerId>) -> Self {
        Self {
            given,
            confirmed: BTreeSet::new(),
            namesakes: BTreeSet::new(),
            members: Vec::new(),
            leads: Vec::new(),
            cluster: None,
            previous: None,
        }
    }

    /// The peers that get requests. The given ones come first.
    pub(super) fn peers(&self) -> Vec<PeerId> {
        let learned = self.members.iter().filter(|member| !self.given.contains(member));
        let mut peers: Vec<_> = self.given.iter().chain(learned).cloned().collect();
        if !self.members.is_empty() {
            peers.retain(|peer| self.members.contains(peer) || !self.confirmed.contains(peer));
        }
        peers
    }

    /// The peers whose nodes might know where the cluster is.
    pub(super) fn candidates(&self) -> Vec<PeerId> {
        [&self.members[..], &self.leads, &self.given].concat()
    }

    /// The given peers that might be aliases of members.
    pub(super) fn unconfirmed(&self) -> Vec<PeerId> {
        self.given.iter().filter(|peer| !self.confirmed.contains(peer)).cloned().collect()
    }

    /// Drops one of those if its node has answered with another cluster, and returns whether it has.
    pub(super) fn drop_if_foreign(&mut self, given: &PeerId, answer: &Location) -> bool {
        let is_dropped = self.cluster != Some(answer.cluster) && self.confirmed.insert(given.clone());
        self.namesakes.extend(is_dropped.then_some(answer.cluster));
        is_dropped
    }

    /// Follows the cluster that most of the given peers have answered with, or else the earliest. All processes with this
    /// list then agree, whichever peer they have asked first. Returns whether that is another cluster than before.
    pub(super) fn follow_majority(&mut self, answers: &[(PeerId, Location)]) -> bool {
        let running = answers.iter().map(|(_, location)| location).filter(|it| it.presence != Presence::Deleted);
        let votes = |location: &&Location| running.clone().filter(|other| other.cluster == location.cluster).count();
        // Of equal ones, `max_by_key` returns the last.
        let Some(chosen) = running.clone().rev().max_by_key(votes) else { return false };
        if self.cluster == Some(chosen.cluster) {
            return false;
        }
        self.start_over();
        self.learn(chosen)
    }

    /// Returns whether the location is that of the followed cluster. Otherwise it is ignored.
    pub(super) fn learn(&mut self, location: &Location) -> bool {
        let is_gone = self.previous == Some(location.cluster) && !location.is_current();
        if is_gone || *self.cluster.get_or_insert(location.cluster) != location.cluster {
            return false;
        }
        if location.presence == Presence::Deleted {
            // A former member that was deleted by force knows nothing about the rest.
            if self.members.is_empty() || self.members.contains(&location.peer) {
                self.start_over();
            }
            return true;
        }

        if location.is_current() {
            self.members = location.members.iter().cloned().collect();
            self.leads.clear();
        } else {
            self.leads.retain(|lead| !location.members.contains(lead));
            self.leads.splice(..0, location.members.iter().cloned());
            if location.presence == Presence::Left {
                self.members.retain(|member| *member != location.peer);
            } else if !self.members.contains(&location.peer) {
                self.members.insert(0, location.peer.clone());
            }
        }
        self.members.truncate(MAX_KNOWN_PEERS);
        self.leads.truncate(MAX_KNOWN_PEERS);

        let named = self.given.iter().filter(|peer| **peer == location.peer || self.members.contains(peer));
        self.confirmed.extend(named.cloned());
        true
    }

    /// Stops following a cluster of which no peer was found, if another one, such as its restored copy, has taken the
    /// place of a member. Silence alone is no reason: the client might be cut off. Returns whether it follows that one now.
    pub(super) fn give_way_to(&mut self, successor: &Location) -> bool {
        let places = if self.members.is_empty() { &self.given } else { &self.members };
        if !places.contains(&successor.peer) {
            return false;
        }
        self.start_over();
        self.learn(successor)
    }

    /// Whether a given peer has answered with a cluster that might have been created in place of the followed one.
    pub(super) fn may_be_superseded_by(&self, peer: &PeerId, answer: &Location) -> bool {
        self.given.contains(peer) && !self.namesakes.contains(&answer.cluster)
    }

    pub(super) fn given(&self) -> &[PeerId] {
        &self.given
    }

    fn start_over(&mut self) {
        *self = Self { previous: self.cluster, ..Self::new(std::mem::take(&mut self.given)) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::location::testing::{CURRENT, UNCONFIRMED, location, peer, peers};

    #[test]
    fn members_replace_the_given_peers_except_aliases() {
        let mut view = ClusterView::new(peers("az"));
        view.learn(&location(1, 'a', CURRENT, "abc"));
        assert_eq!(view.peers(), peers("azbc"));
        view.learn(&location(1, 'd', CURRENT, "def"));
        assert_eq!(view.peers(), peers("zdef"));
    }

    #[test]
    fn a_given_peer_of_another_cluster_is_no_alias() {
        let mut view = ClusterView::new(peers("abz"));
        view.learn(&location(1, 'b', CURRENT, "bcd"));
        assert_eq!(view.unconfirmed(), peers("az"));
        assert!(view.drop_if_foreign(&peer('a'), &location(2, 'a', CURRENT, "a")));
        assert!(!view.drop_if_foreign(&peer('z'), &location(1, 'c', CURRENT, "bcd")));
        assert_eq!(view.peers(), peers("bzcd"));
        assert!(!view.may_be_superseded_by(&peer('a'), &location(2, 'a', CURRENT, "a")));
        assert!(view.may_be_superseded_by(&peer('a'), &location(3, 'a', CURRENT, "a")));
    }

    #[test]
    fn a_list_of_two_clusters_leads_to_the_same_one_whichever_peer_is_asked_first() {
        let answers =
            [location(2, 'a', CURRENT, "a"), location(1, 'b', CURRENT, "bc"), location(1, 'c', CURRENT, "bc")];
        let answers = answers.map(|location| (location.peer.clone(), location));
        for (count, expected) in [(3, ClusterId(1)), (2, ClusterId(2))] {
            for (_, first) in &answers[..count] {
                let mut view = ClusterView::new(peers("abc"));
                view.learn(first);
                assert_eq!(view.follow_majority(&answers[..count]), first.cluster != expected);
                assert_eq!(view.cluster, Some(expected));
            }
        }
    }

    #[test]
    fn an_outdated_view_neither_drops_nor_adds_a_member() {
        let mut view = ClusterView::new(peers("d"));
        view.learn(&location(1, 'd', CURRENT, "cde"));
        view.learn(&location(1, 'c', UNCONFIRMED, "abc"));
        assert_eq!(view.peers(), peers("dce"));
        assert!(view.candidates().contains(&peers("a")[0]));
    }

    #[test]
    fn a_copy_that_is_restored_where_the_cluster_had_moved_is_followed() {
        let mut view = ClusterView::new(peers("a"));
        view.learn(&location(1, 'a', CURRENT, "ab"));
        view.learn(&location(1, 'd', CURRENT, "de"));
        assert!(view.give_way_to(&location(2, 'd', CURRENT, "df")));
        assert_eq!(view.peers(), peers("adf"));
    }

    #[test]
    fn another_cluster_is_followed_only_after_the_first_is_deleted() {
        let mut view = ClusterView::new(peers("a"));
        let moved = location(1, 'a', Presence::Left, "de");
        let other = location(2, 'a', CURRENT, "ab");
        view.learn(&moved);
        view.learn(&location(1, 'd', CURRENT, "de"));
        assert!(!view.learn(&other));
        assert!(!view.give_way_to(&other));
        view.learn(&location(1, 'a', Presence::Deleted, "abc"));
        assert_eq!(view.peers(), peers("de"));

        view.learn(&location(1, 'd', Presence::Deleted, "de"));
        assert!(!view.learn(&moved));
        assert!(view.learn(&other));
        assert_eq!(view.peers(), peers("ab"));
    }
}

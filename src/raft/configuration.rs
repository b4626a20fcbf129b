//! The members of a cluster, and the steps of a membership change (thesis chapter 4).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::raft::quorum::{self, Tally};
use crate::types::{Incarnation, NodeAddr, PeerId};

/// The members of a cluster. In effect as soon as it is in a peer's log (thesis section 4.1).
///
/// A change from any set of voters to any other takes up to three entries, each appended after the one before is
/// committed:
///
/// 1. *waiting*: new peers receive the log as `learners`, without a vote, until they have caught up (thesis section
///    4.2.1). Skipped if no peer is new.
/// 2. *joint*: decisions need a majority of the old set (`outgoing`) and of the new one (`voters`) (thesis section
///    4.3).
/// 3. *settled*: the new set decides alone.
///
/// The target is thus in the log, and the next leader continues the change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The voters, with their addresses. They elect leaders and commit entries.
    pub voters: BTreeMap<Incarnation, PeerId>,
    /// In a joint configuration the old voters, of which a majority is needed as well. Empty otherwise.
    pub outgoing: BTreeMap<Incarnation, PeerId>,
    /// Peers that receive the log and wait to become voters.
    pub learners: BTreeMap<Incarnation, PeerId>,
    /// The voters to be removed when the learners become voters.
    pub leaving: BTreeSet<Incarnation>,
}

impl Configuration {
    /// Maximum number of voters after a membership change. Every entry must reach more than half of them.
    pub const MAX_VOTERS: usize = 64;

    /// The configuration of a peer that has not received its cluster's log yet.
    pub(super) const EMPTY: Self = Self {
        voters: BTreeMap::new(),
        outgoing: BTreeMap::new(),
        learners: BTreeMap::new(),
        leaving: BTreeSet::new(),
    };

    /// A settled configuration of these voters.
    #[must_use]
    pub fn of(voters: BTreeMap<Incarnation, PeerId>) -> Self {
        Self { voters, ..Self::EMPTY }
    }

    /// Whether no membership change is in progress.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        !self.is_joint() && !self.is_waiting()
    }

    /// Whether decisions need two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether learners have to catch up before the voters change.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.learners.is_empty()
    }

    /// Whether the peer votes.
    #[must_use]
    pub fn is_voter(&self, peer: Incarnation) -> bool {
        self.voters.contains_key(&peer) || self.outgoing.contains_key(&peer)
    }

    /// Whether the peer is a voter or a learner.
    #[must_use]
    pub fn contains(&self, peer: Incarnation) -> bool {
        self.is_voter(peer) || self.learners.contains_key(&peer)
    }

    /// Whether the peers for which `of` is true are a quorum: a majority, and in a joint configuration a majority of
    /// each set.
    #[must_use]
    pub fn has_quorum(&self, of: impl Fn(Incarnation) -> bool) -> bool {
        quorum::tally(self, |voter| Some(of(voter))) == Tally::Won
    }

    /// The peer's name and node.
    #[must_use]
    pub fn address(&self, peer: Incarnation) -> Option<&PeerId> {
        [&self.voters, &self.learners, &self.outgoing].into_iter().find_map(|peers| peers.get(&peer))
    }

    /// Every peer that votes.
    #[must_use]
    pub fn all_voters(&self) -> BTreeSet<Incarnation> {
        self.voters.keys().chain(self.outgoing.keys()).copied().collect()
    }

    /// Every voter and learner.
    #[must_use]
    pub fn members(&self) -> BTreeSet<Incarnation> {
        self.voters.keys().chain(self.outgoing.keys()).chain(self.learners.keys()).copied().collect()
    }

    /// Updates the addresses of members whose nodes have moved.
    pub(super) fn move_members(&mut self, moved: &BTreeMap<Incarnation, NodeAddr>) {
        for (id, peer) in self.voters.iter_mut().chain(&mut self.outgoing).chain(&mut self.learners) {
            if let Some(node) = moved.get(id) {
                *peer = peer.on(node.clone());
            }
        }
    }

    /// Returns the first step from a settled configuration to the voters in `new`. Changed addresses take effect
    /// immediately; if only addresses change, this is the only step.
    pub(super) fn begin(&self, new: &BTreeMap<Incarnation, PeerId>) -> Self {
        assert!(self.is_settled(), "a change begins after the last one has ended");

        let is_new = |(id, _): &(&Incarnation, &PeerId)| !self.voters.contains_key(id);
        let entry = |(id, address): (&Incarnation, &PeerId)| (*id, address.clone());
        let learners: BTreeMap<_, _> = new.iter().filter(is_new).map(entry).collect();
        let leaving: BTreeSet<_> = self.voters.keys().filter(|id| !new.contains_key(id)).copied().collect();
        let moved = |(id, old): (&Incarnation, &PeerId)| (*id, new.get(id).unwrap_or(old).clone());
        let voters: BTreeMap<_, _> = self.voters.iter().map(moved).collect();
        if learners.is_empty() && !leaving.is_empty() {
            return Self { voters, leaving, ..Self::EMPTY }.joined();
        }
        Self { voters, outgoing: BTreeMap::new(), learners, leaving }
    }

    /// Returns the step from waiting to joint: the learners become voters, and the leaving voters remain only in the
    /// outgoing set.
    pub(super) fn joined(&self) -> Self {
        assert!(!self.is_joint(), "the outgoing voters would be lost");
        let stays = self.voters.iter().filter(|(id, _)| !self.leaving.contains(id));
        let voters = stays.chain(&self.learners).map(|(id, address)| (*id, address.clone())).collect();
        Self { voters, outgoing: self.voters.clone(), ..Self::EMPTY }
    }

    /// Returns the step from joint to settled, or from waiting back to the voters before the change.
    pub(super) fn settled(&self) -> Self {
        Self::of(self.voters.clone())
    }

    /// Whether a correct leader can produce this configuration.
    pub(super) fn is_valid(&self) -> bool {
        let has_one_purpose = !(self.is_joint() && self.is_waiting());
        let learners_are_new = self.learners.keys().all(|id| !self.voters.contains_key(id));
        let leavers_are_voters = self.leaving.iter().all(|id| self.voters.contains_key(id));
        let leaves_while_waiting = self.leaving.is_empty() || self.is_waiting();
        !self.voters.is_empty() && has_one_purpose && learners_are_new && leavers_are_voters && leaves_while_waiting
    }

    /// Returns an upper bound on the encoded size of the members.
    pub(super) fn size_bytes(&self) -> usize {
        /// An encoded incarnation.
        const ID_BYTES: usize = 9;
        /// Separators and lengths of name and address.
        const TEXT_BYTES: usize = 4;
        let peers = [&self.voters, &self.outgoing, &self.learners].into_iter().flat_map(BTreeMap::values);
        let peer_bytes = |peer: &PeerId| ID_BYTES + TEXT_BYTES + peer.name().len() + peer.node().as_str().len();
        peers.map(peer_bytes).sum::<usize>() + self.leaving.len() * ID_BYTES
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn peers(ids: impl IntoIterator<Item = u64>) -> BTreeMap<Incarnation, PeerId> {
        ids.into_iter().map(|id| (Incarnation(id), format!("p{id}@h:1").parse().unwrap())).collect()
    }

    fn ids(peers: &BTreeMap<Incarnation, PeerId>) -> Vec<u64> {
        peers.keys().map(|id| id.0).collect()
    }

    #[test]
    fn a_change_goes_from_waiting_to_joint_to_settled() {
        let old = Configuration::of(peers([1, 2, 3]));
        let waiting = old.begin(&peers([2, 3, 4]));
        assert_eq!((ids(&waiting.voters), ids(&waiting.learners)), (vec![1, 2, 3], vec![4]));
        assert!(waiting.is_waiting() && !waiting.is_joint() && !waiting.is_settled() && waiting.is_valid());
        let joint = waiting.joined();
        assert_eq!((ids(&joint.voters), ids(&joint.outgoing)), (vec![2, 3, 4], vec![1, 2, 3]));
        assert!(joint.is_joint() && !joint.is_waiting() && !joint.is_settled() && joint.is_valid());
        assert_eq!(joint.members().len(), 4);
        assert_eq!(joint.settled(), Configuration::of(peers([2, 3, 4])));
        assert_eq!(waiting.settled(), old);
    }

    #[test]
    fn a_quorum_is_a_majority_of_each_set() {
        let joint = Configuration::of(peers([1, 2, 3])).begin(&peers([2, 3, 4])).joined();
        let can_commit = |ids: &[u64]| joint.has_quorum(|peer| ids.contains(&peer.0));
        assert!(can_commit(&[2, 3]) && can_commit(&[1, 2, 4]));
        assert!(!can_commit(&[1, 2]) && !can_commit(&[3, 4]) && !can_commit(&[]));
    }

    #[test]
    fn a_change_without_new_peers_begins_joint() {
        let joint = Configuration::of(peers([1, 2, 3])).begin(&peers([3]));
        assert_eq!((ids(&joint.voters), ids(&joint.outgoing)), (vec![3], vec![1, 2, 3]));
    }

    #[test]
    fn a_new_address_needs_one_step() {
        let old = Configuration::of(peers([1, 2]));
        let mut new = old.voters.clone();
        new.insert(Incarnation(2), "moved@h:2".parse().unwrap());
        assert_eq!(old.begin(&new), Configuration::of(new));
    }

    #[test]
    fn estimated_size_is_close_to_the_encoded_size() {
        let name = |id: u64| format!("{}@{}:1", "n".repeat(PeerId::MAX_NAME_LEN), "h".repeat(10 * id as usize));
        let long = |id: u64| (Incarnation(u64::MAX - id), name(id).parse().unwrap());
        let waiting = Configuration::of((1..=5).map(long).collect()).begin(&(4..=6).map(long).collect());
        for configuration in [waiting.joined(), waiting, Configuration::of(peers(1..=3)), Configuration::EMPTY] {
            let size = configuration.size_bytes();
            let encoded = crate::codec::encode(&configuration).len();
            assert!(encoded <= size + 4, "{encoded} bytes with the four counts, {size} without");
            assert!(size <= 2 * encoded, "{encoded} bytes are counted as {size}");
        }
    }

    proptest! {
        #[test]
        fn every_step_is_sound_and_majorities_of_neighbours_intersect(
            old in prop::collection::btree_set(0_u64..6, 1..6),
            new in prop::collection::btree_set(0_u64..6, 1..6),
        ) {
            let old = peers(old);
            let new = peers(new);
            let mut steps = vec![Configuration::of(old.clone()), Configuration::of(old.clone()).begin(&new)];
            while let Some(last) = steps.last().filter(|last| !last.is_settled()) {
                let next = if last.is_waiting() { last.joined() } else { last.settled() };
                steps.push(next);
            }

            prop_assert_eq!(ids(&steps.last().unwrap().voters), ids(&new));
            for step in &steps {
                prop_assert!(step.is_valid(), "{:?}", step);
            }

            let quorums = |of: &Configuration| {
                let of = of.clone();
                (0_u64..1 << 6).filter(move |set| {
                    let majority = |peers: &BTreeMap<Incarnation, PeerId>| {
                        peers.is_empty() || peers.keys().filter(|id| set & (1 << id.0) != 0).count() * 2 > peers.len()
                    };
                    majority(&of.voters) && majority(&of.outgoing)
                })
            };
            for pair in steps.windows(2) {
                for quorum in quorums(&pair[0]) {
                    prop_assert!(quorums(&pair[1]).all(|other| other & quorum != 0), "{:?}", pair);
                }
            }
        }
    }
}

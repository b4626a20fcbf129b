//! Decides when a follower gives up on a silent leader, and which follower campaigns first.
//!
//! A follower waits for the longest gap that it has recently observed between messages from a live leader, plus half an
//! election timeout, but never longer than the election timeout. Failover is therefore faster when heartbeats arrive
//! regularly, and a pause of up to 40% of the election timeout never causes an election.
//!
//! The voters then campaign in turn instead of after random delays. The follower that the leader prefers for
//! quorum-first replication goes first, since it probably has the most complete log. If it does not, the voter that
//! refuses it for that reason campaigns immediately.
//!
//! Candidates, and followers without a leader, wait for a random time as in the thesis (section 3.4). This resolves any
//! election that the turns do not. The turns are a heuristic, and safety does not depend on them.

use crate::raft::Raft;
use crate::raft::quorum_first::preference;
use crate::raft::role::{Follower, Role};
use crate::types::{Incarnation, PeerId};

/// All voters from this turn on share one turn, so that none waits for more than two election timeouts.
const LAST_TURN: u32 = 3;

impl Raft {
    /// The number of ticks without a message after which a follower considers its leader lost. It can then campaign,
    /// and vote for other peers.
    pub(super) fn leader_timeout(&self) -> u32 {
        let election_ticks = self.config.election_ticks;
        // A heartbeat interval can span one more tick boundary than its length.
        let longest_ticks = self.longest_silence.longest_ticks.max(self.config.heartbeat_ticks + 1);
        longest_ticks.saturating_add(election_ticks / 2).min(election_ticks)
    }

    /// Whether this follower has waited long enough to campaign.
    pub(super) fn is_campaign_due(&self) -> bool {
        let follower = self.role.expect_follower();
        let Some(leader) = follower.leader.filter(|_| !follower.is_leader_suspect) else {
            return follower.silent_ticks >= follower.timeout_ticks;
        };
        let leader_timeout = self.leader_timeout();
        if follower.silent_ticks < leader_timeout {
            return false;
        }
        let Some(turn) = self.turn(self.id, leader) else { return follower.silent_ticks >= follower.timeout_ticks };
        // Peers do not tick in step. Waiting one more tick lets the others time out as well.
        follower.silent_ticks > leader_timeout + self.ticks_until(turn)
    }

    pub(super) fn on_resignation(&mut self) {
        self.resigned_term = Some(self.term());
        self.give_up_leader();
    }

    /// Whether the messages of this term's leader were overtaken by its resignation. They would win this peer back in
    /// the middle of the election. The time is limited, since a leader whose files are rolled back can win a term twice.
    pub(super) fn is_overtaken(&self) -> bool {
        let is_recent = self.leader().is_none() && self.leader_silent_ticks < 2 * self.config.election_ticks;
        self.resigned_term == Some(self.term()) && is_recent
    }

    /// Makes a follower give up on its leader, and campaign in its turn. The leader has resigned, or the driver knows
    /// that nothing reaches it.
    pub fn give_up_leader(&mut self) {
        let Role::Follower(Follower { leader: Some(leader), .. }) = self.role else { return };
        match self.turn(self.id, leader) {
            Some(0) => self.pre_campaign(),
            Some(turn) => {
                self.forget_leader();
                self.role.expect_follower_mut().timeout_ticks = self.ticks_until(turn);
            }
            None => self.forget_leader(),
        }
    }

    fn ticks_until(&self, turn: u32) -> u32 {
        turn.min(LAST_TURN) * (self.config.election_ticks / 3)
    }

    /// Campaigns immediately if `candidate`, whose log is behind, had its turn before this follower.
    pub(super) fn campaign_instead_of(&mut self, candidate: Incarnation) {
        let Role::Follower(follower) = &self.role else { return };
        let silent_leader = follower.leader.filter(|_| follower.silent_ticks >= self.leader_timeout());
        let Some(leader) = silent_leader.or(follower.ended_leader) else { return };
        if let (Some(own), Some(other)) = (self.turn(self.id, leader), self.turn(candidate, leader))
            && own <= other + 1
        {
            self.pre_campaign();
        }
    }

    /// Returns how many voters campaign before `candidate` when `leader` is lost, or `None` if it is not a voter. The
    /// follower that the leader preferred goes first, because it most likely has all the entries that it needs to win.
    /// Voters that a membership change is removing go last.
    #[must_use]
    pub fn turn(&self, candidate: Incarnation, leader: Incarnation) -> Option<u32> {
        let configuration = self.log.configuration();
        let node = |voter: Incarnation| configuration.address(voter).map(PeerId::node);
        let order = |voter| (configuration.voters.contains_key(&voter), preference(node(leader), node(voter)), voter);
        let is_earlier = |voter: &&Incarnation| **voter != leader && order(**voter) > order(candidate);
        configuration.is_voter(candidate).then(|| configuration.all_voters().iter().filter(is_earlier).count() as u32)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::{Config, Configuration, Envelope, MemStorage, Message, RoleName, Write};
    use crate::types::{Index, Term};

    const ME: Incarnation = Incarnation(1);
    const LEADER: Incarnation = Incarnation(2);

    /// Returns a follower that has heard from its leader.
    fn follower() -> Raft {
        follower_in(Configuration::of(peers(&[1, 2, 3])))
    }

    fn peers(ids: &[u64]) -> BTreeMap<Incarnation, PeerId> {
        ids.iter().map(|id| (Incarnation(*id), format!("p{id}@h{id}:1").parse().unwrap())).collect()
    }

    fn follower_in(configuration: Configuration) -> Raft {
        let mut disk = MemStorage::default();
        disk.write(&Write::bootstrap(configuration, 0)).unwrap();
        let mut raft = Raft::new(ME, Config::default(), disk.restored(), 7);
        hear(&mut raft);
        raft
    }

    fn hear(raft: &mut Raft) {
        let message = Message::Heartbeat { commit: Index(1), round: 1 };
        raft.step(Envelope { from: LEADER, to: ME, term: Term(1), message }, 0);
    }

    /// Delivers `times` heartbeats, each after `ticks` ticks.
    fn hear_after(raft: &mut Raft, ticks: u32, times: u32) {
        for _ in 0..times {
            (0..ticks).for_each(|_| raft.tick(0));
            hear(raft);
        }
    }

    #[test]
    fn the_timeout_follows_the_longest_silence_and_never_exceeds_the_election_timeout() {
        let mut raft = follower();
        assert_eq!(raft.leader_timeout(), 10, "nothing is measured yet");
        hear_after(&mut raft, 2, 1000);
        assert_eq!(raft.leader_timeout(), 8, "heartbeats come regularly");
        hear_after(&mut raft, 4, 1);
        assert_eq!(raft.leader_timeout(), 9);
        hear_after(&mut raft, 7, 1);
        assert_eq!(raft.leader_timeout(), 10);
        hear_after(&mut raft, 2, 500);
        assert_eq!(raft.leader_timeout(), 10, "a long silence is remembered for longer");
        hear_after(&mut raft, 2, 1000);
        assert_eq!(raft.leader_timeout(), 8);
    }

    #[test]
    fn a_pre_candidate_whose_leader_was_alive_waits_longer_afterwards() {
        let mut raft = follower();
        hear_after(&mut raft, 2, 1000);
        while raft.status().role == RoleName::Follower {
            raft.tick(0);
        }
        hear(&mut raft);
        assert_eq!((raft.status().role, raft.leader_timeout()), (RoleName::Follower, 10));
    }

    #[test]
    fn only_a_voter_makes_a_quiesced_follower_doubt_its_leader() {
        for (sender, silent_ticks) in [(3, 6), (4, 0)] {
            let mut raft = follower();
            let Role::Follower(follower) = &mut raft.role else { panic!("it follows") };
            follower.is_quiescent = true;
            let message = Message::PreVote { last: raft.log.last_position() };
            raft.step(Envelope { from: Incarnation(sender), to: ME, term: Term(2), message }, 0);
            let Role::Follower(follower) = &raft.role else { panic!("it follows") };
            assert_eq!((follower.is_quiescent, follower.silent_ticks), (false, silent_ticks));
        }
    }

    #[test]
    fn voters_take_turns_beginning_with_the_node_after_the_leader() {
        let raft = follower();
        let turns = [1, 2, 3, 4].map(|id| raft.turn(Incarnation(id), LEADER));
        assert_eq!([turns[0], turns[2], turns[3]], [Some(1), Some(0), None]);
    }

    #[test]
    fn voters_that_leave_have_the_last_turns() {
        let raft = follower_in(Configuration { outgoing: peers(&[1, 2, 3]), ..Configuration::of(peers(&[1, 2, 4])) });
        assert_eq!([4, 1, 3].map(|id| raft.turn(Incarnation(id), LEADER)), [Some(0), Some(1), Some(2)]);
    }
}

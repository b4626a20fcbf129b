//! Handles a peer whose machine is still starting, because its component is being compiled or its state restored. The
//! peer stores entries and votes. It could not serve clients as a leader, so it gives other peers time to win elections
//! first.

use crate::raft::Raft;

/// A starting peer campaigns anyway after this many election timeouts without a leader, in case no other peer can lead.
const CAMPAIGN_TIMEOUTS: u32 = 5;

impl Raft {
    /// Reports that the machine is starting. Until it has started, this peer neither campaigns nor accepts a leadership
    /// transfer while another peer could lead.
    pub fn machine_starts(&mut self) {
        self.is_starting = true;
    }

    /// Reports that the machine has started. If this peer held back from an election and there is still no leader, it
    /// campaigns.
    pub fn machine_started(&mut self) {
        if std::mem::take(&mut self.is_starting) && self.leader_silent_ticks >= self.config.election_ticks {
            self.campaign_if_leaderless();
        }
    }

    /// Whether the machine is still starting.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Whether this peer should not campaign now, because its machine is still starting.
    pub(super) fn leaves_election_to_others(&self) -> bool {
        let wait_ticks = self.config.election_ticks.saturating_mul(CAMPAIGN_TIMEOUTS);
        let has_others = || self.log.configuration().all_voters().into_iter().any(|voter| voter != self.id);
        self.is_starting && self.leader_silent_ticks < wait_ticks && has_others()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Config, Configuration, Envelope, MemStorage, Message, RoleName, Write};
    use crate::types::{Incarnation, Term};

    const ME: Incarnation = Incarnation(1);
    const OTHER: Incarnation = Incarnation(2);

    fn starting(voters: &[Incarnation]) -> Raft {
        let mut disk = MemStorage::default();
        let voters = voters.iter().map(|id| (*id, format!("p{}@h:1", id.0).parse().unwrap()));
        disk.write(&Write::bootstrap(Configuration::of(voters.collect()), 0)).unwrap();
        let mut raft = Raft::new(ME, Config::default(), disk.restored(), 7);
        raft.machine_starts();
        raft
    }

    fn tick(raft: &mut Raft, timeouts: u32) {
        (0..timeouts * raft.config.election_ticks).for_each(|_| raft.tick(0));
    }

    #[test]
    fn a_peer_without_a_machine_leaves_elections_to_others_for_a_while() {
        let mut raft = starting(&[ME, OTHER]);
        tick(&mut raft, CAMPAIGN_TIMEOUTS - 1);
        assert_eq!(raft.status().role, RoleName::Follower);
        tick(&mut raft, 3);
        assert_eq!(raft.status().role, RoleName::PreCandidate, "perhaps no other peer can lead");
        let mut alone = starting(&[ME]);
        tick(&mut alone, 2);
        assert_ne!(alone.status().role, RoleName::Follower, "no other peer could lead");
    }

    #[test]
    fn a_leaderless_peer_campaigns_as_soon_as_its_machine_has_started() {
        let mut raft = starting(&[ME, OTHER]);
        tick(&mut raft, 2);
        raft.machine_started();
        assert_eq!(raft.status().role, RoleName::PreCandidate);
        let mut raft = starting(&[ME, OTHER]);
        raft.machine_started();
        assert_eq!(raft.status().role, RoleName::Follower, "a leader may be heard any moment");
    }

    #[test]
    fn a_starting_peer_refuses_a_leadership_transfer() {
        let mut raft = starting(&[ME, OTHER]);
        let appoint = |raft: &mut Raft| {
            let message = Message::TimeoutNow;
            raft.step(Envelope { from: OTHER, to: ME, term: Term(1), message }, 0);
            raft.status().role
        };
        assert_eq!(appoint(&mut raft), RoleName::Follower);
        raft.machine_started();
        assert_eq!(appoint(&mut raft), RoleName::Candidate);
    }
}

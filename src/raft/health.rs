//! Handles a peer that would be a poor leader. It stores entries and votes, but gives other peers time to win elections
//! first. It never refuses to campaign for good, since it might have the only log that can win.

use crate::raft::role::Role;
use crate::raft::{Health, Raft};
use crate::types::Incarnation;

impl Health {
    /// For how many election timeouts without a leader the peer does not campaign.
    fn campaign_delay(self) -> u32 {
        match self {
            Self::Blocked => 5,
            Self::Degraded => 2,
            Self::Healthy => 0,
        }
    }
}

impl Raft {
    /// Reports this peer's health. If it has held back from an election and there is still no leader, it may campaign.
    pub fn set_health(&mut self, health: Health) {
        let has_improved = health > std::mem::replace(&mut self.health, health);
        if has_improved && self.leader_silent_ticks >= self.config.election_ticks {
            self.campaign_if_leaderless();
        }
    }

    /// Reports a follower's health to its leader, which prefers healthy followers for its quorum.
    pub fn set_follower_health(&mut self, follower: Incarnation, health: Health) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&follower)
        {
            progress.health = health;
        }
    }

    /// Whether this peer should not campaign now, because another might serve better.
    pub(super) fn leaves_election_to_others(&self) -> bool {
        let wait_ticks = self.config.election_ticks.saturating_mul(self.health.campaign_delay());
        self.leader_silent_ticks < wait_ticks && self.other_voters().next().is_some()
    }

    /// Whether this peer ignores its leader's request to take over. A degraded one might still be better off than that.
    pub(super) fn declines_transfer(&self) -> bool {
        self.health == Health::Blocked && self.leaves_election_to_others()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Config, Configuration, Envelope, MemStorage, Message, RoleName, Write};
    use crate::types::Term;

    const ME: Incarnation = Incarnation(1);
    const OTHER: Incarnation = Incarnation(2);

    fn starting(voters: &[Incarnation]) -> Raft {
        let mut disk = MemStorage::default();
        let voters = voters.iter().map(|id| (*id, format!("p{}@h:1", id.0).parse().unwrap()));
        disk.write(&Write::bootstrap(Configuration::of(voters.collect()), 0)).unwrap();
        let mut raft = Raft::new(ME, Config::default(), disk.restored(), 7);
        raft.set_health(Health::Blocked);
        raft
    }

    fn tick(raft: &mut Raft, timeouts: u32) {
        (0..timeouts * raft.config.election_ticks).for_each(|_| raft.tick(0));
    }

    #[test]
    fn a_peer_without_a_machine_leaves_elections_to_others_for_a_while() {
        let mut raft = starting(&[ME, OTHER]);
        tick(&mut raft, Health::Blocked.campaign_delay() - 1);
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
        raft.set_health(Health::Healthy);
        assert_eq!(raft.status().role, RoleName::PreCandidate);
        let mut raft = starting(&[ME, OTHER]);
        raft.set_health(Health::Healthy);
        assert_eq!(raft.status().role, RoleName::Follower, "a leader may be heard any moment");
    }

    #[test]
    fn only_a_blocked_peer_refuses_a_leadership_transfer() {
        let mut raft = starting(&[ME, OTHER]);
        let appoint = |raft: &mut Raft| {
            let message = Message::TimeoutNow;
            raft.step(Envelope { from: OTHER, to: ME, term: Term(1), message }, 0);
            raft.status().role
        };
        assert_eq!(appoint(&mut raft), RoleName::Follower);
        raft.set_health(Health::Degraded);
        assert_eq!(appoint(&mut raft), RoleName::Candidate);
    }
}

//! A peer judges its health, and a leader hands over to one that is better off.

use super::*;
use crate::raft::Health::{self, Blocked, Degraded, Healthy};

const SLOW_LOG: DiskTroubles = DiskTroubles { log: Some(DiskTrouble::Slow), state: None };
const HUNG_STATE: DiskTroubles = DiskTroubles { log: None, state: Some(DiskTrouble::Hung) };

impl Harness {
    /// Leads for some election timeouts, in which `TWO` and `THREE` report this health and last entry, but never take
    /// over. Returns the successor of each transfer.
    fn transfers(&mut self, timeouts: u32, followers: [(Health, u64); 2]) -> Vec<Incarnation> {
        let mut successors = Vec::new();
        for _ in 0..timeouts * ELECTION_TICKS {
            for (from, (health, last)) in [TWO, THREE].into_iter().zip(followers) {
                let mut machine = Divergence::default();
                machine.applied(Index(last), chain_at(Index(last)));
                let [applied, mark] = machine.reported_chains(health);
                let report = Report { applied, mark, retry: None, needs_after: None, level: FeatureLevel::FIRST };
                self.receive_with(
                    from,
                    self.term(),
                    Message::HeartbeatReply { round: 0 },
                    Some(Piggyback::Report(report)),
                );
            }
            let before = self.replica.raft().transferring_to();
            self.tick();
            successors.extend(self.replica.raft().transferring_to().filter(|to| Some(*to) != before));
        }
        successors
    }

    /// Follows `TWO`, which has applied entry 3, for some election timeouts.
    fn follow_without_applying(&mut self, timeouts: u32) {
        self.receive_entries(TWO, 2, (1, 1), vec![entry(2, 2, Payload::Noop), entry(2, 3, Payload::Noop)], 3);
        for _ in 0..timeouts * ELECTION_TICKS {
            self.receive(TWO, 2, Message::Heartbeat { commit: Index(3), round: 1 });
            self.tick();
        }
    }
}

#[test]
fn a_leader_with_a_bad_disk_hands_over_once_another_peer_has_stayed_healthy() {
    for disks in [SLOW_LOG, HUNG_STATE] {
        let mut leader = Harness::settled_leader();
        leader.replica.set_disk_troubles(disks);
        assert_eq!(leader.transfers(3, [(Healthy, 2); 2]), [], "they might notice the same trouble later");
        assert_eq!(leader.transfers(20, [(Degraded, 2), (Blocked, 2)]), []);
        assert_eq!(leader.transfers(5, [(Healthy, 2), (Degraded, 2)]), [TWO]);
    }
}

#[test]
fn a_blocked_leader_hands_over_at_once_even_to_a_degraded_peer() {
    let mut leader = Harness::settled_leader();
    leader.replica.runs_service();
    leader.replica.set_disk_troubles(HUNG_STATE);
    leader.replica.changes_full(true);
    leader.settle();
    assert_eq!(leader.transfers(1, [(Degraded, 2), (Blocked, 2)]), [TWO]);
}

#[test]
fn a_busy_leader_stays() {
    let mut leader = Harness::settled_leader();
    leader.write(1, "migration");
    leader.settle();
    leader.replicate();
    assert_eq!(leader.transfers(120, [(Healthy, 2); 2]), []);
    assert_eq!(leader.replica.health(), Healthy);
}

#[test]
fn failed_transfers_try_other_peers_and_become_rare() {
    let mut leader = Harness::settled_leader();
    leader.replica.machine_starts();
    assert_eq!(leader.transfers(2, [(Healthy, 2); 2]), [THREE, TWO]);
    assert!(!leader.replica.may_hand_over_to(THREE, Healthy));
    assert_eq!(leader.transfers(100, [(Healthy, 2), (Blocked, 2)]), [TWO; 4]);
}

#[test]
fn a_replaying_peer_campaigns_late_and_then_hands_over_to_one_that_is_ahead() {
    let mut peer = Harness::follower();
    peer.replica.machine_starts();
    peer.replica.machine_started();
    peer.follow_without_applying(1);
    assert_eq!(peer.replica.impairment(), Some(Impairment::Behind));

    peer.replica.forget_leader();
    peer.replica.campaign_if_leaderless();
    assert_eq!(peer.replica.raft().status().role, RoleName::Follower);

    peer.win_election();
    peer.replicate();
    assert_eq!(peer.transfers(1, [(Degraded, 3), (Healthy, 0)]), []);
    assert_eq!(peer.transfers(1, [(Healthy, 3), (Healthy, 0)]), [TWO]);

    peer.replica.set_disk_troubles(SLOW_LOG);
    assert_eq!(peer.transfers(1, [(Healthy, 0), (Degraded, 3)]), [THREE]);
}

#[test]
fn a_stopping_node_is_not_handed_its_clusters_again() {
    let mut peer = Harness::settled_leader();
    peer.replica.node_stops();
    assert_eq!(peer.replica.health(), Healthy, "the node decides when its leaders hand over");
    peer.receive(TWO, peer.term() + 1, Message::Heartbeat { commit: Index(1), round: 1 });
    assert_eq!(peer.replica.health(), Blocked);
}

#[test]
fn a_stale_follower_sends_readers_to_its_leader_until_it_has_caught_up() {
    let mut follower = Harness::follower();
    follower.follow_without_applying(5);
    assert_eq!((follower.replica.stale_by(), follower.replica.health()), (None, Healthy));
    follower.follow_without_applying(2);
    assert_eq!((follower.replica.stale_by(), follower.replica.health()), (Some(3), Degraded));

    follower.query(1);
    follower.run_jobs();
    assert_eq!(follower.answer(1), Some(&Err(RequestError::NotLeader { leader: address(TWO) })));
    assert_eq!((follower.replica.stale_by(), follower.replica.health()), (None, Healthy));
}

#[test]
fn delayed_appends_do_not_hide_the_lag_that_heartbeats_show() {
    let mut follower = Harness::follower();
    follower.follow_without_applying(0);
    let ahead = Directive { apply_limit: Index(1_000), verdict: Index::ZERO, retry: None, diverged: None };
    let last = 7 * u64::from(ELECTION_TICKS);
    for prev in 3..last {
        let heartbeat = Message::Heartbeat { commit: Index(prev), round: 1 };
        follower.receive_with(TWO, 2, heartbeat, Some(Piggyback::Directive(ahead)));
        follower.receive_entries(TWO, 2, (2, prev), vec![entry(2, prev + 1, Payload::Noop)], prev + 1);
        follower.run_jobs();
        follower.tick();
    }
    assert_eq!(follower.replica.stale_by(), Some(1_000 - last));

    follower.receive(THREE, 3, Message::Heartbeat { commit: Index(last), round: 1 });
    assert_eq!(follower.replica.stale_by(), None, "a new leader might have applied less");
}

#[test]
fn entries_go_to_the_healthy_follower_first() {
    for (followers, first) in [([(Healthy, 2), (Degraded, 2)], TWO), ([(Degraded, 2), (Healthy, 2)], THREE)] {
        let mut leader = Harness::new(3, settings(), ConfigValues { is_quorum_first: true, ..values() });
        leader.win_election();
        leader.replicate();
        leader.receive(THREE, leader.term(), Message::AppendReply(AppendReply::Accepted { matched: leader.last() }));
        leader.run_jobs();
        leader.transfers(1, followers);

        leader.clear_effects();
        leader.write(1, "a");
        leader.settle();
        assert_eq!(leader.messages.iter().map(|envelope| envelope.to).collect::<Vec<_>>(), [first]);
    }
}

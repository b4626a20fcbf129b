//! The cluster's feature level rises once all members support a higher one.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::protocol::UpgradeRefusal;
use crate::raft::Upgrade;

impl Harness {
    fn receive_level(&mut self, from: Incarnation, level: FeatureLevel) {
        let report = Report { applied: None, mark: None, retry: None, needs_after: None, level };
        let piggyback = Some(Piggyback::Report(report));
        self.receive_with(from, self.replica.raft().term().0, Message::HeartbeatReply { round: 0 }, piggyback);
        self.settle();
    }

    /// Ticks, and replicates and applies what was proposed.
    fn tick_and_apply(&mut self) -> FeatureLevel {
        self.tick();
        self.replicate();
        self.run_jobs();
        self.replica.feature_level()
    }
}

fn leader() -> Harness {
    let mut harness = Harness::leader();
    harness.replica.levels.own = FeatureLevel::UPGRADES;
    harness.replicate();
    harness.run_jobs();
    harness
}

#[test]
fn the_level_is_what_all_members_support() {
    let mut harness = leader();
    let last = harness.last();
    assert_eq!(harness.tick_and_apply(), FeatureLevel::FIRST, "no peer has reported");
    harness.receive_level(TWO, FeatureLevel::UPGRADES);
    assert_eq!(harness.tick_and_apply(), FeatureLevel::FIRST, "one peer has not reported");
    harness.receive_level(THREE, FeatureLevel::FIRST);
    assert_eq!(harness.tick_and_apply(), FeatureLevel::FIRST, "one is old");
    assert_eq!(harness.last(), last);
    harness.receive_level(THREE, FeatureLevel(7));
    assert_eq!(harness.tick_and_apply(), FeatureLevel::UPGRADES, "not more than all support");
    assert_eq!(harness.tick_and_apply(), FeatureLevel::UPGRADES);
    assert_eq!(harness.last(), last.next(), "it is proposed once");
    assert_eq!(harness.replica.feature_level_of(THREE), Some(FeatureLevel(7)));
}

#[test]
fn a_new_cluster_need_not_wait_for_a_tick() {
    let mut harness = leader();
    let now = harness.now();
    harness.receive_level(TWO, FeatureLevel::UPGRADES);
    assert!(!harness.replica.reach_common_level(now), "one peer has not reported");
    harness.receive_level(THREE, FeatureLevel::UPGRADES);
    assert!(!harness.replica.reach_common_level(now), "its entry is not applied");
    harness.settle();
    harness.replicate();
    harness.run_jobs();
    assert!(harness.replica.reach_common_level(now));
    assert_eq!(harness.replica.feature_level(), FeatureLevel::UPGRADES);
}

#[test]
fn reports_from_an_earlier_term_do_not_count() {
    let mut harness = leader();
    for other in [TWO, THREE] {
        harness.receive_level(other, FeatureLevel::UPGRADES);
    }
    let term = harness.replica.raft().term().next();
    harness.receive(TWO, term.0, Message::Heartbeat { commit: Index::ZERO, round: 1 });
    harness.win_election();
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.replica.feature_level_of(TWO), None);
    assert_eq!(harness.tick_and_apply(), FeatureLevel::FIRST);
}

#[test]
fn a_leader_reports_members_that_keep_the_cluster_below_a_level() {
    let mut harness = leader();
    let needs = FeatureLevel::UPGRADES;
    harness.receive_level(TWO, needs);
    harness.receive_level(THREE, FeatureLevel::FIRST);
    let by = vec![harness.replica.raft().address(THREE).unwrap().clone()];
    assert_eq!(
        harness.replica.missing_level(needs),
        Some(UpgradeRefusal::NotYet { needs, has: FeatureLevel::FIRST, by })
    );
    harness.receive_level(THREE, needs);
    assert_eq!(harness.replica.missing_level(needs), None, "the level is about to rise");
}

#[test]
fn an_upgrade_needs_the_feature_level() {
    let mut harness = leader();
    let upgrade = Upgrade { from: Digest::of(b"old"), to: Digest::of(b"new"), migration: None };
    let now = harness.now();
    harness.replica.upgrade(Ticket(1), upgrade, NO_DEADLINE_MS, now);
    harness.settle();
    let needs = FeatureLevel::UPGRADES;
    let has = FeatureLevel::FIRST;
    let by = [TWO, THREE].map(|other| harness.replica.raft().address(other).unwrap().clone()).into();
    let refused = RequestError::NotUpgraded(UpgradeRefusal::NotYet { needs, has, by });
    assert_eq!(harness.answer(1), Some(&Err(refused)));
    assert!(harness.replica.raft().upgrades().is_empty());
}

#[test]
fn the_first_writes_wait_for_the_seed_unless_a_member_is_old_or_silent() {
    for third in [Some(FeatureLevel::SECRET_SEED), Some(FeatureLevel::FIRST), None] {
        let mut harness = leader();
        harness.replica.levels.own = FeatureLevel::SECRET_SEED;
        harness.replica.wait_for_seed(2);
        let before = harness.last();
        harness.write(1, "draw");
        harness.receive_level(TWO, FeatureLevel::SECRET_SEED);
        assert_eq!(harness.last(), before);

        match third {
            Some(level) => harness.receive_level(THREE, level),
            None => harness.tick(),
        }
        let is_seeded = harness.tick_and_apply() == FeatureLevel::SECRET_SEED;
        assert_eq!(is_seeded, third == Some(FeatureLevel::SECRET_SEED));
        let Some(Ok((index, _))) = harness.answer(1) else { panic!("{third:?}") };
        assert_eq!(index.0, before.0 + 1 + u64::from(is_seeded));
    }
}

#[test]
fn overdue_timers_wait_for_the_seed() {
    let mut harness = leader();
    harness.replica.levels.own = FeatureLevel::SECRET_SEED;
    harness.replica.levels.cluster = FeatureLevel::ARCHIVES;
    harness.replica.wait_for_seed(5);
    harness.replica.deadline_changed(Some(0));
    let before = harness.last();
    harness.tick();
    assert_eq!(harness.last(), before);

    harness.receive_level(TWO, FeatureLevel::SECRET_SEED);
    harness.receive_level(THREE, FeatureLevel::SECRET_SEED);
    harness.tick();
    assert_eq!(harness.last(), before.next().next(), "the seed, and then the time");
}

/// Lets a cluster of one rise to a level.
fn rise_to(harness: &mut Harness, level: FeatureLevel) {
    harness.replica.levels.own = level;
    harness.tick();
    harness.run_jobs();
    assert_eq!(harness.replica.feature_level(), level);
}

#[test]
fn a_snapshot_covers_the_calls_that_replay_only_on_their_own_engine() {
    for is_service in [false, true] {
        let mut harness = Harness::alone(settings()).of_kind(is_service);
        harness.write(1, "a");
        harness.settle();
        harness.run_jobs();
        rise_to(&mut harness, FeatureLevel(8));
        assert_eq!(harness.snapshot_requests, []);

        rise_to(&mut harness, FeatureLevel::ANY_ENGINE);
        let covered: Vec<_> = harness.snapshot_requests.iter().map(|meta| meta.position.index).collect();
        assert_eq!(covered, [harness.last()]);
    }
}

#[test]
fn a_new_cluster_takes_no_snapshot_for_its_level() {
    let mut harness = Harness::alone(settings());
    rise_to(&mut harness, FeatureLevel::ANY_ENGINE);
    harness.write(1, "a");
    harness.settle();
    harness.run_jobs();
    assert_eq!(harness.snapshot_requests, []);
}

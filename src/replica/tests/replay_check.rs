//! A service's replay is checked against the hash chain from before the restart.

use super::*;
use crate::machine::{ApplyFailure, Budget};
use crate::protocol::{BackendFault, GuestFault};

const RECORDED: Index = Index(5);
/// A chain that the harness's machine never has.
const OTHER_CHAIN: HashChain = HashChain(u128::MAX);

/// A service that has restarted with entries up to 6 in its log, and perhaps with a record.
fn restarted(peers: u64, record: Option<HashChain>) -> Harness {
    let mut harness = Harness::new(peers, settings(), values());
    let entries = (2..=6).map(|index| entry(1, index, Payload::Data(data("call")))).collect();
    harness.disk.write(&DiskWrite { entries, ..DiskWrite::new(WriteToken(1)) }).unwrap();
    let config = raft::Config::new(values()).unwrap();
    let replica = Replica::new(ME, config, settings(), harness.disk.restored(), TICK_MS, 7);

    harness.replica = replica.with_feature_level(FeatureLevel::FIRST);
    harness.replica.runs_service();
    if let Some(chain) = record {
        harness.replica.check_replay(RECORDED, chain);
    }
    harness
}

fn replay_as_follower(harness: &mut Harness, through: u64) {
    harness.receive_entries(TWO, 1, (1, 6), vec![], through);
    harness.run_jobs();
}

fn report_of(follower: &Harness) -> Report {
    let Some(Piggyback::Report(report)) = follower.replica.piggyback(TWO) else { panic!("a follower reports") };
    report
}

/// The report of a follower with this record, after it has replayed the log up to an entry.
fn report_after(record: HashChain, through: u64) -> Report {
    let mut follower = restarted(3, Some(record));
    replay_as_follower(&mut follower, through);
    report_of(&follower)
}

/// A leader without a record, whose machine has yet to replay the log.
fn unchecked_leader() -> Harness {
    let mut leader = restarted(3, None);
    leader.win_election();
    leader.replicate();
    leader
}

fn deliver(leader: &mut Harness, from: Incarnation, report: Report) {
    leader.receive_with(from, leader.term(), Message::HeartbeatReply { round: 0 }, Some(Piggyback::Report(report)));
    leader.settle();
}

/// The machine crashes in the replay, and again in the retry.
fn crash_on_first_entry(leader: &mut Harness) {
    for budget in [Budget::Repeated, Budget::Relaxed] {
        let fault = BackendFault { kind: GuestFault::StackOverflow, message: String::new() };
        leader.replica.apply_failed(ApplyFailure { on: Index(1), budget, fault });
        leader.settle();
    }
}

#[test]
fn a_checkpoint_waits_for_the_check_and_entries_do_not_wait_for_that_checkpoint() {
    let mut harness = restarted(3, Some(chain_at(RECORDED)));
    harness.replica.changes_full(true);
    replay_as_follower(&mut harness, 4);
    assert_eq!(harness.snapshot_requests, []);

    replay_as_follower(&mut harness, 5);
    assert_eq!((harness.replica.unconfirmed_record(), harness.replica.quarantine()), (None, None));
    assert_eq!(harness.snapshot_requests, [meta(1, 5)]);
}

#[test]
fn a_leader_that_contradicts_its_record_answers_nothing_and_takes_no_checkpoint() {
    let mut harness = restarted(1, Some(OTHER_CHAIN));
    harness.replica.want_snapshot();
    harness.tick_until(RoleName::Leader);
    harness.query(1);
    harness.write(2, "call");
    harness.settle();
    harness.run_jobs();
    harness.advance_ms(1_000);

    assert!(harness.replica.contradicts_record() && !harness.replica.raft().is_leader());
    assert_eq!((harness.answer(1), harness.answer(2)), (Some(&Err(RequestError::Quarantined)), None));
    assert_eq!((harness.snapshot_requests, harness.jobs), (vec![], vec![]));
}

#[test]
fn an_entry_that_crashes_only_in_the_replay_is_not_skipped() {
    let mut harness = restarted(1, Some(chain_at(RECORDED)));
    harness.tick_until(RoleName::Leader);
    let last = harness.last();
    crash_on_first_entry(&mut harness);

    assert!(harness.replica.contradicts_record());
    assert_eq!(harness.last(), last, "the log has no verdict");
}

#[test]
fn only_a_snapshot_that_covers_the_record_ends_the_check() {
    let mut harness = restarted(3, Some(OTHER_CHAIN));
    replay_as_follower(&mut harness, 6);
    assert_eq!(report_of(&harness).needs_after, Some(RECORDED));

    for (index, is_wrong) in [(3, true), (6, false)] {
        harness.receive(TWO, 1, Message::Snapshot { meta: meta(1, index) });
        assert!(!harness.replica.contradicts_record());
        replay_as_follower(&mut harness, 6);
        assert_eq!(harness.replica.contradicts_record(), is_wrong);
    }
    assert_eq!(harness.replica.trusted_chain(), Some((meta(1, 6).position, chain_at(Index(6)))));
}

#[test]
fn the_records_of_followers_outvote_a_leader_that_has_none() {
    let mut leader = unchecked_leader();
    for follower in [TWO, THREE] {
        deliver(&mut leader, follower, report_after(OTHER_CHAIN, 2));
    }
    leader.run_jobs();
    assert_eq!(leader.replica.quarantine(), Some(RECORDED));
}

#[test]
fn records_outvote_a_leader_that_is_far_past_them_when_they_arrive() {
    let mut leader = unchecked_leader();
    for ticket in 0..100 {
        leader.write(ticket, "call");
        leader.settle();
        leader.replicate();
        leader.run_jobs();
    }
    assert!(leader.replica.applied > Index(100));

    for follower in [TWO, THREE] {
        deliver(&mut leader, follower, report_after(OTHER_CHAIN, 6));
    }
    assert_eq!(leader.replica.quarantine(), Some(RECORDED));
}

#[test]
fn an_entry_within_the_record_of_a_follower_is_not_skipped() {
    let mut leader = unchecked_leader();
    let last = leader.last();
    crash_on_first_entry(&mut leader);

    deliver(&mut leader, TWO, Report { retry: Some((Index(1), false)), ..report_after(chain_at(RECORDED), 0) });
    assert_eq!((leader.last(), leader.replica.quarantine()), (last, Some(Index(1))));
}

#[test]
fn a_leader_overrules_a_record_only_with_a_majority() {
    let mut leader = unchecked_leader();
    leader.run_jobs();
    deliver(&mut leader, TWO, report_after(OTHER_CHAIN, 6));
    leader.tick();
    assert_eq!(leader.jobs, []);

    deliver(&mut leader, THREE, report_after(chain_at(RECORDED), 6));
    leader.tick();
    assert!(matches!(leader.jobs[..], [Job::SnapshotAsIs(_)]), "{:?}", leader.jobs);
}

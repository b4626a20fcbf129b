//! Diverged replicas are detected, notified and repaired.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::machine::{ApplyFailure, Budget};
use crate::protocol::{BackendFault, GuestFault};
use crate::types::HashChain;

fn report(applied: u64, chain: HashChain, needs_after: Option<u64>) -> Option<Piggyback> {
    let applied = Some((Index(applied), chain));
    Some(Piggyback::Report(Report {
        applied,
        mark: None,
        retry: None,
        needs_after: needs_after.map(Index),
        level: FeatureLevel::FIRST,
    }))
}

fn wrong() -> HashChain {
    HashChain(u128::MAX)
}

impl Harness {
    fn receive_report(&mut self, from: Incarnation, piggyback: Option<Piggyback>) {
        self.receive_with(from, self.term(), Message::HeartbeatReply { round: 0 }, piggyback);
        self.settle();
    }

    fn diverged(&self, to: Incarnation) -> Option<(Index, HashChain)> {
        let Some(Piggyback::Directive(directive)) = self.replica.piggyback(to) else {
            panic!("a leader sends directives")
        };
        directive.diverged
    }

    fn snapshots_to(&self, to: Incarnation) -> Vec<Index> {
        let position = |envelope: &Envelope| match &envelope.message {
            Message::Snapshot { meta } if envelope.to == to => Some(meta.position.index),
            _ => None,
        };
        self.snapshots.iter().filter_map(position).collect()
    }
}

/// A replica that applies many entries at once, as after a restart, forgets its chain at the first difference.
#[test]
fn a_leader_without_a_machine_hands_over_to_a_voter_that_has_one() {
    let mut harness = Harness::leader();
    harness.replicate();
    let report = |applied| {
        let level = FeatureLevel::FIRST;
        Some(Piggyback::Report(Report { applied, mark: None, retry: None, needs_after: None, level }))
    };
    let reply = Message::HeartbeatReply { round: 0 };
    harness.replica.machine_starts();
    harness.receive_with(TWO, harness.term(), reply.clone(), report(None));
    harness.tick();
    assert_eq!(harness.replica.health_of(TWO), Some(raft::Health::Blocked));
    assert_eq!(harness.replica.raft().transferring_to(), None, "no other voter has a machine either");
    harness.receive_with(TWO, harness.term(), reply, report(Some((Index(1), chain_at(Index(1))))));
    harness.tick();
    assert_eq!(harness.replica.raft().transferring_to(), Some(TWO));
}

#[test]
fn a_leader_whose_machine_crashed_hands_over_after_the_verdict() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(TWO, report(at.0, chain_at(at), None));
    harness.write(1, "a");
    harness.settle();
    harness.replicate();
    let fault = BackendFault { kind: GuestFault::OutOfMemory, message: String::new() };
    harness.replica.apply_failed(ApplyFailure { on: at.next(), budget: Budget::Configured, fault });
    harness.replica.machine_starts();
    harness.tick();
    assert_eq!(harness.replica.raft().transferring_to(), None, "the next leader's machine would die as well");
    harness.replicate();
    harness.tick();
    assert_eq!(harness.replica.raft().transferring_to(), Some(TWO));
}

#[test]
fn a_diverged_replica_is_notified_of_its_latest_difference() {
    let mut harness = Harness::settled_leader();
    let first = harness.last();
    harness.receive_report(THREE, report(first.0, wrong(), None));
    harness.receive_report(TWO, report(first.0, chain_at(first), None));
    assert_eq!(harness.diverged(THREE), Some((first, chain_at(first))));
    for count in 0..100 {
        harness.write(count, "a");
        harness.settle();
        harness.replicate();
        harness.run_jobs();
    }
    assert_eq!(harness.diverged(THREE), None, "the leader has forgotten its chain there");
    let last = harness.last();
    harness.receive_report(TWO, report(last.0, chain_at(last), None));
    harness.receive_report(THREE, report(last.0, wrong(), None));
    assert_eq!(harness.diverged(THREE), Some((last, chain_at(last))));
}

/// The replica was restored from a snapshot so old that the leader has forgotten its own chain there.
#[test]
fn a_replica_before_its_difference_no_longer_differs() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(TWO, report(at.0, chain_at(at), None));
    harness.receive_report(THREE, report(at.0, wrong(), None));
    assert!(harness.diverged(THREE).is_some());
    harness.receive_report(THREE, report(0, wrong(), None));
    assert_eq!(harness.diverged(THREE), None);
    harness.receive_report(TWO, report(at.0, wrong(), None));
    assert!(harness.replica.raft().is_leader(), "the third replica may agree");
}

/// The replica was restored, and applied many entries before its next report. The leader has forgotten its own chain at
/// the last of them.
#[test]
fn a_replica_that_agrees_after_its_difference_no_longer_differs() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(TWO, report(at.0, chain_at(at), None));
    harness.receive_report(THREE, report(at.0, wrong(), None));

    for count in 0..200 {
        harness.write(count, "a");
        harness.settle();
        harness.replicate();
        harness.run_jobs();
    }

    let mark = Index(64);
    let forgotten = Index(70);
    assert!(mark > at);
    let report_at_mark = Report {
        applied: Some((forgotten, chain_at(forgotten))),
        mark: Some((mark, chain_at(mark))),
        retry: None,
        needs_after: None,
        level: FeatureLevel::FIRST,
    };
    harness.receive_report(THREE, Some(Piggyback::Report(report_at_mark)));
    harness.receive_report(TWO, report(harness.last().0, wrong(), None));
    assert!(harness.replica.raft().is_leader(), "one of two others differs");
}

#[test]
fn a_change_that_gives_the_majority_to_diverged_replicas_is_refused() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(TWO, report(at.0, chain_at(at), None));
    harness.receive_report(THREE, report(at.0, wrong(), None));
    let now = harness.now();
    const ONE: Incarnation = Incarnation(1);
    let voters = |ids: &[Incarnation]| ids.iter().map(|id| (*id, address(*id).expect("a peer"))).collect();
    let refused = Err(MembershipError::Diverged);
    assert_eq!(harness.replica.change_members(voters(&[ONE, THREE]), now), refused);
    assert_eq!(harness.replica.change_members(voters(&[THREE]), now), refused);
    assert!(harness.replica.change_members(voters(&[ONE, TWO]), now).is_ok(), "the diverged replica may leave");
}

#[test]
fn a_change_that_leaves_only_replicas_without_a_state_is_refused() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(THREE, report(at.0, chain_at(at), Some(3)));
    let now = harness.now();
    let voters = BTreeMap::from([(THREE, address(THREE).expect("a peer"))]);
    assert_eq!(harness.replica.change_members(voters.clone(), now), Err(MembershipError::Diverged));
    harness.receive_report(THREE, report(at.0, chain_at(at), None));
    assert!(harness.replica.change_members(voters, now).is_ok());
}

#[test]
fn a_diverged_replica_is_notified_and_sent_a_snapshot() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(THREE, report(at.0, wrong(), None));
    assert_eq!(harness.diverged(THREE), None, "the third replica has not reported");
    harness.receive_report(TWO, report(at.0, chain_at(at), None));
    assert_eq!((harness.diverged(THREE), harness.diverged(TWO)), (Some((at, chain_at(at))), None));

    harness.receive_report(THREE, report(at.0, wrong(), Some(0)));
    harness.write(1, "a");
    harness.settle();
    harness.replicate();
    assert!(matches!(harness.jobs[..], [Job::SnapshotAsIs(_), ..]), "{:?}", harness.jobs);
    harness.run_jobs();
    assert_eq!(harness.snapshots_to(THREE), [], "there is no snapshot yet");
    let meta = harness.snapshot_requests.pop().expect("a snapshot was requested");
    harness.replica.snapshot_taken(meta.clone(), 0);
    harness.settle();
    assert_eq!(harness.snapshots_to(THREE), [meta.position.index]);

    // The replica has received the snapshot, and keeps requesting it until it is installed.
    harness.replica.snapshot_sent(THREE, true);
    let mut ask_for_ms = |ms: u64| {
        for _ in 0..ms / TICK_MS {
            harness.receive_report(TWO, report(at.0, chain_at(at), None));
            harness.receive_report(THREE, report(at.0, wrong(), Some(0)));
            harness.tick();
        }
        harness.snapshots_to(THREE).len()
    };
    assert_eq!(ask_for_ms(400), 1);
    assert_eq!(ask_for_ms(200), 2, "the first was lost");
    harness.receive_report(THREE, report(meta.position.index.0, chain_at(meta.position.index), None));
    assert_eq!(harness.diverged(THREE), None, "its state is right again");
}

#[test]
fn a_leader_applies_nothing_while_the_majority_is_unknown() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(THREE, report(at.0, wrong(), None));
    harness.write(1, "a");
    harness.settle();
    harness.replicate();
    assert!(!harness.jobs.iter().any(|job| matches!(job, Job::Apply(_))));
    harness.receive_report(TWO, report(at.0, chain_at(at), None));
    assert!(harness.jobs.iter().any(|job| matches!(job, Job::Apply(_))));
}

#[test]
fn a_leader_that_differs_from_the_majority_steps_down() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(THREE, report(at.0, wrong(), None));
    harness.receive_report(TWO, report(at.0, wrong(), None));
    assert_eq!((harness.replica.raft().is_leader(), harness.replica.quarantine()), (false, Some(at)));
    harness.query(1);
    harness.settle();
    assert_eq!(harness.answer(1), Some(&Err(RequestError::Quarantined)));
}

#[test]
fn reports_from_an_earlier_term_do_not_count() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.receive_report(THREE, report(at.0, wrong(), None));
    harness.receive(TWO, harness.term() + 1, Message::Heartbeat { commit: Index(1), round: 1 });
    harness.win_election();
    harness.replicate();
    assert!(harness.jobs.iter().any(|job| matches!(job, Job::Apply(_))));
}

#[test]
fn a_diverged_replica_neither_applies_nor_answers_before_it_has_a_snapshot() {
    let mut harness = Harness::follower();
    let entries = (2..=5).map(|index| entry(2, index, Payload::Data(data("a")))).collect();
    let directive = |diverged| {
        let apply_limit = Index(5);
        let verdict = Index::ZERO;
        let retry = None;
        Some(Piggyback::Directive(Directive { apply_limit, verdict, retry, diverged }))
    };
    let append = Message::Append { prev: LogPosition::new(Term(1), Index(1)), entries, commit: Index(5) };
    harness.receive_with(TWO, 2, append, directive(None));
    harness.settle();
    harness.run_jobs();
    harness.query(1);
    harness.settle();
    let heartbeat = Message::Heartbeat { commit: Index(5), round: 1 };
    harness.receive_with(TWO, 2, heartbeat.clone(), directive(Some((Index(4), chain_at(Index(4))))));
    assert_eq!(harness.replica.quarantine(), None, "it does not differ there");
    harness.receive_with(TWO, 2, heartbeat, directive(Some((Index(4), wrong()))));
    harness.settle();
    assert_eq!(harness.replica.quarantine(), Some(Index(4)));
    assert_eq!(harness.answer(1), Some(&Err(RequestError::Quarantined)));
    harness.receive_entries(TWO, 2, (2, 5), vec![entry(2, 6, Payload::Noop)], 6);
    assert_eq!(harness.jobs, []);

    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 4) });
    let [Job::Restore(restored), Job::Apply(run)] = &harness.jobs[..] else { panic!("{:?}", harness.jobs) };
    assert_eq!((restored, run.entries[0].index), (&meta(2, 4), Index(5)));
    assert_eq!(harness.replica.quarantine(), None);
    harness.run_jobs();
    assert_eq!(harness.replica.machine().0, Index(6));
}

#[test]
fn reports_of_a_diverged_machine_are_ignored() {
    let mut harness = Harness::settled_leader();
    let at = harness.last();
    harness.write(1, "a");
    harness.settle();
    harness.replicate();
    harness.receive_report(THREE, report(at.0, wrong(), None));
    harness.receive_report(TWO, report(at.0, wrong(), None));
    assert_eq!(harness.replica.quarantine(), Some(at));
    assert!(harness.jobs.iter().any(|job| matches!(job, Job::Apply(_))), "scheduled before");
    harness.run_jobs();
    let answer = BackendAnswer { reply: Ok(Bytes::from_static(b"wrong")), watched: vec![] };
    harness.replica.answered(vec![QueryAnswer {
        requester: Requester::Client(Ticket(2)),
        index: at,
        result: Ok(answer),
    }]);
    harness.settle();
    assert_eq!((harness.answer(1), harness.answer(2)), (None, Some(&Err(RequestError::Quarantined))));
    assert_eq!(harness.replica.machine().0, at);

    let newer = at.next().next();
    harness.receive(TWO, harness.term() + 1, Message::Snapshot { meta: meta(harness.term() + 1, newer.0) });
    assert_eq!(harness.answer(1), Some(&Err(RequestError::Unknown)));
    assert!(!harness.replica.is_past(at), "the machine may be restored to its old state");
    harness.run_jobs();
    assert!(harness.replica.is_past(newer) && !harness.replica.is_past(newer.next()));
}

#[test]
fn a_replica_that_has_lost_its_state_votes_but_does_not_lead_until_it_has_the_leaders() {
    let mut harness = Harness::follower();
    let entries = (2..=5).map(|index| entry(2, index, Payload::Data(data("a")))).collect();
    harness.receive_entries(TWO, 2, (1, 1), entries, 5);
    harness.run_jobs();
    harness.replica.state_lost();
    harness.query(1);
    harness.advance_ms(u64::from(10 * ELECTION_TICKS) * TICK_MS);
    assert_eq!((harness.replica.quarantine(), harness.term()), (Some(Index(5)), 2), "it does not campaign");
    assert_eq!(harness.answer(1), Some(&Err(RequestError::Quarantined)));

    harness.messages.clear();
    harness.receive(THREE, 3, Message::Vote { last: LogPosition::new(Term(2), Index(5)), appointed: false });
    assert!(harness.messages.iter().any(|sent| sent.message == Message::VoteReply { granted: true }));
    harness.receive_entries(THREE, 3, (2, 5), vec![entry(3, 6, Payload::Noop)], 6);
    assert_eq!(harness.jobs, []);
    harness.receive(THREE, 3, Message::Snapshot { meta: meta(3, 6) });
    assert_eq!((&harness.jobs[..], harness.replica.quarantine()), (&[Job::Restore(meta(3, 6))][..], None));
}

#[test]
fn a_replica_that_loses_its_state_while_a_snapshot_arrives_can_lead_again() {
    let mut harness = Harness::follower();
    harness.receive_unsettled(TWO, 2, Message::Snapshot { meta: meta(2, 6) });
    harness.replica.state_lost();
    harness.settle();
    harness.run_jobs();
    assert_eq!(harness.replica.quarantine(), None);

    harness.receive(TWO, 2, Message::TimeoutNow);
    assert_eq!(harness.term(), 3, "it campaigns");
}

#[test]
fn a_leader_that_has_lost_its_state_steps_down() {
    let mut harness = Harness::settled_leader();
    harness.replica.state_lost();
    assert!(!harness.replica.raft().is_leader());
}

#[test]
fn a_leader_without_writes_adds_an_entry_for_a_snapshot_that_must_be_later_than_its_log() {
    let mut harness = Harness::settled_leader();
    harness.replica.levels.cluster = FeatureLevel::SERVICES;
    let last = harness.last();
    harness.receive_report(THREE, report(last.0, chain_at(last), Some(last.0)));
    harness.tick();
    harness.tick();
    assert_eq!(harness.last(), last.next(), "one is enough");
    harness.replicate();
    assert!(harness.jobs.iter().any(|job| matches!(job, Job::SnapshotAsIs(_))), "{:?}", harness.jobs);
}

/// The third peer might have the shortest log, so that nobody could lead if this one gave up too.
#[test]
fn a_leader_with_lossy_snapshots_keeps_its_state_if_too_few_others_are_left_for_an_election() {
    for has_yielded in [false, true] {
        let mut harness = Harness::settled_leader();
        harness.replica.set_snapshots_lossy(true);
        let applied = harness.replica.machine().0.0;
        harness.receive_report(TWO, report(applied, wrong(), has_yielded.then_some(0)));
        harness.receive_report(THREE, report(applied, wrong(), None));
        assert_eq!(harness.replica.raft().is_leader(), has_yielded);
    }
}

#[test]
fn failed_repairs_are_retried_with_a_bounded_backoff_on_an_idle_cluster() {
    let requests: [fn(&mut Harness); 2] = [
        |harness| harness.replica.want_live_snapshot(),
        |harness| harness.receive_report(THREE, report(1, chain_at(Index(1)), Some(1))),
    ];
    for request in requests {
        let mut harness = Harness::settled_leader();
        let pauses_ms = [(); 9].map(|()| {
            let since_ms = harness.now_ms;
            while harness.jobs.is_empty() && harness.now_ms < since_ms + 60_000 {
                request(&mut harness);
                harness.tick();
                harness.receive_report(TWO, None);
            }
            assert!(matches!(harness.jobs[..], [Job::SnapshotAsIs(_)]), "{:?}", harness.jobs);
            harness.clear_effects();
            harness.replica.snapshot_failed();
            harness.now_ms - since_ms
        });
        assert_eq!(pauses_ms, [TICK_MS, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 32_000]);
    }
}

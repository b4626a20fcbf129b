//! Tests of the apply limit, and of entries that crash a component.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::machine::{ApplyFailure, Budget, Ruling};
use crate::protocol::{BackendFault, GuestFault};
use crate::raft::Verdict;
use crate::types::HashChain;

fn fault() -> BackendFault {
    BackendFault { kind: GuestFault::Trap, message: "told to".to_owned() }
}

fn out_of_fuel() -> BackendFault {
    BackendFault { kind: GuestFault::OutOfFuel, message: "it used up its fuel".to_owned() }
}

fn verdict(on: u64, ruling: &Ruling) -> Payload {
    Payload::Verdict(Verdict { on: Index(on), ruling: ruling.encode() }.into())
}

fn directive(apply_limit: u64, verdict: u64, retry: Option<u64>) -> Option<Piggyback> {
    let apply_limit = Index(apply_limit);
    let verdict = Index(verdict);
    let retry = retry.map(Index);
    Some(Piggyback::Directive(Directive { apply_limit, verdict, retry, diverged: None }))
}

fn retry(on: u64, has_passed: bool) -> Piggyback {
    Piggyback::Report(Report {
        applied: None,
        mark: None,
        retry: Some((Index(on), has_passed)),
        needs_after: None,
        level: FeatureLevel::FIRST,
    })
}

/// A scheduled run: the indexes of its entries, the budget and the rulings.
type ScheduledRun = (Vec<u64>, Budget, Vec<(Index, Ruling)>);

impl Harness {
    fn runs(&self) -> Vec<ScheduledRun> {
        let run = |job: &Job| match job {
            Job::Apply(Run { entries, rulings }) => {
                let indexes = entries.iter().map(|entry| entry.index.0).collect();
                Some((indexes, rulings.budget, rulings.rulings.clone()))
            }
            _ => None,
        };
        self.jobs.iter().filter_map(run).collect()
    }

    fn fail_on(&mut self, on: u64, budget: Budget) {
        self.fail_with(on, budget, fault());
    }

    fn fail_with(&mut self, on: u64, budget: Budget, fault: BackendFault) {
        self.jobs.clear();
        self.replica.apply_failed(ApplyFailure { on: Index(on), budget, fault });
        self.settle();
    }

    /// This leader's engine lacks fuel for an entry of an earlier term, even in the retry, and so does that of `THREE`.
    fn majority_lacks_fuel(&mut self, on: u64) {
        self.fail_with(on, Budget::Repeated, out_of_fuel());
        assert_eq!(self.runs(), [(vec![on], Budget::Relaxed, vec![])]);
        self.fail_with(on, Budget::Relaxed, out_of_fuel());
        self.receive_with(THREE, self.term(), Message::HeartbeatReply { round: 0 }, Some(retry(on, false)));
        self.settle();
    }

    /// Asserts that this replica blames its engine for an entry, and neither leads, applies nor answers.
    fn assert_beyond_margin(&mut self, on: u64) {
        assert_eq!(self.replica.exceeded_margin(), Some(&(Index(on), out_of_fuel())));
        assert!(!self.replica.raft().is_leader());
        self.query(1);
        self.settle();
        assert_eq!(self.answer(1), Some(&Err(RequestError::Quarantined)));
        assert_eq!((self.runs(), self.verdicts()), (vec![], vec![]));
    }

    /// The verdicts in the log.
    fn verdicts(&self) -> Vec<(u64, Ruling)> {
        let of = |entry: &Entry| match &entry.payload {
            Payload::Verdict(verdict) => Some((verdict.on.0, Ruling::decode(&verdict.ruling).unwrap())),
            _ => None,
        };
        self.disk.entries().filter_map(of).collect()
    }

    /// The information that a message to `TWO` carries.
    fn piggyback(&self) -> Option<Piggyback> {
        self.replica.piggyback(TWO)
    }

    /// The result of a retry that this follower reports to its leader.
    fn retry(&self) -> Option<(Index, bool)> {
        let Some(Piggyback::Report(report)) = self.piggyback() else { panic!("a follower reports") };
        report.retry
    }

    /// A follower that has entries 2 to 5 of term 2 and has applied the first two.
    fn following() -> Self {
        let mut harness = Self::follower();
        let entries = (2..=5).map(|index| entry(2, index, Payload::Data(data("a")))).collect();
        let prev = LogPosition::new(Term(1), Index(1));
        let append = Message::Append { prev, entries, commit: Index(5) };
        harness.receive_with(TWO, 2, append, directive(2, 0, None));
        harness.settle();
        harness.run_jobs();
        harness
    }

    /// A leader with four entries of an earlier term, and a committed entry of its own.
    fn new_leader() -> Self {
        let mut harness = Self::following();
        harness.win_election();
        harness.replicate();
        harness
    }
}

#[test]
fn a_follower_applies_up_to_the_apply_limit() {
    let mut harness = Harness::following();
    assert_eq!(harness.replica.machine().0, Index(2));
    let heartbeat = Message::Heartbeat { commit: Index(5), round: 1 };
    harness.receive_with(TWO, 2, heartbeat, directive(4, 0, None));
    harness.settle();
    assert_eq!(harness.runs(), [(vec![3, 4], Budget::Relaxed, vec![])]);
}

#[test]
fn a_follower_waits_for_the_verdicts_up_to_the_apply_limit() {
    let mut harness = Harness::following();
    let skip = Ruling::Skip(fault());
    harness.receive_with(TWO, 2, Message::Heartbeat { commit: Index(5), round: 1 }, directive(5, 6, None));
    harness.settle();
    assert_eq!(harness.runs(), []);
    let prev = LogPosition::new(Term(2), Index(5));
    let append = Message::Append { prev, entries: vec![entry(2, 6, verdict(4, &skip))], commit: Index(6) };
    harness.receive_with(TWO, 2, append, None);
    harness.settle();
    assert_eq!(harness.runs(), [(vec![3, 4, 5], Budget::Relaxed, vec![(Index(4), skip)])]);
}

#[test]
fn a_new_leader_applies_nothing_before_it_knows_all_verdicts() {
    let mut harness = Harness::following();
    harness.win_election();
    harness.tick();
    assert_eq!((harness.runs(), harness.piggyback()), (vec![], None));
    harness.replicate();
    let expected = [(vec![3, 4, 5], Budget::Repeated, vec![]), (vec![6], Budget::Configured, vec![])];
    assert_eq!(harness.runs(), expected, "a previous leader may have applied the first ones");
    assert_eq!(harness.piggyback(), directive(2, 0, None));
}

#[test]
fn a_fatal_entry_of_the_leaders_own_term_is_skipped() {
    let mut harness = Harness::alone(settings());
    harness.write(1, "a");
    harness.write(2, "b");
    harness.settle();
    let first = harness.last().0 - 1;
    harness.fail_on(first, Budget::Configured);
    assert_eq!(harness.verdicts(), [(first, Ruling::Skip(fault()))]);
    let skipped = vec![(Index(first), Ruling::Skip(fault()))];
    let run = |index, rulings| (vec![index], Budget::Configured, rulings);
    let expected = [run(first, skipped), run(first + 1, vec![]), run(first + 2, vec![])];
    assert_eq!(harness.runs(), expected, "the next write of that origin runs alone");
    let skipped = Err(RequestError::Skipped { index: Index(first), fault: fault() });
    assert_eq!(harness.answer(1), Some(&skipped), "while the machine is rebuilt");
    let outcome = Outcome::Written(Err(CommandError::Fault(fault())));
    let position = LogPosition::new(Term(harness.term()), Index(first));
    harness.replica.applied(
        vec![Applied { position, outcome, changed: vec![], events: vec![], chain: chain_at(Index(first)) }],
        Duration::ZERO,
    );
    harness.settle();
    assert_eq!(harness.answer(1), Some(&skipped));
}

#[test]
fn entries_after_a_fatal_one_wait_for_its_verdict() {
    let mut harness = Harness::new_leader();
    harness.run_jobs();
    harness.write(1, "a");
    harness.settle();
    harness.replicate();
    harness.fail_on(7, Budget::Configured);
    harness.replica.write(Ticket(2), Some(Origin::new(None, 2)), data("b"), NO_DEADLINE_MS);
    harness.settle();
    assert_eq!((harness.verdicts(), harness.runs()), (vec![(7, Ruling::Skip(fault()))], vec![]));
    harness.replicate();
    assert_eq!(harness.runs().into_iter().flat_map(|run| run.0).collect::<Vec<_>>(), [7, 8, 9]);
}

#[test]
fn an_entry_of_an_earlier_term_is_retried_and_kept() {
    let mut harness = Harness::new_leader();
    harness.fail_on(3, Budget::Repeated);
    assert_eq!(harness.runs(), [(vec![3], Budget::Relaxed, vec![])]);
    assert_eq!(harness.verdicts(), [], "the retry has no result yet");
    harness.run_jobs();
    assert_eq!(harness.replica.machine().0, Index(2), "not reported before the verdict is committed");
    assert_eq!(harness.verdicts(), [(3, Ruling::Keep)]);
    harness.query(1);
    harness.settle();
    assert_eq!(harness.queries(), Vec::<Vec<u64>>::new(), "the state must not be read either");
    harness.replicate();
    assert_eq!(harness.replica.machine().0, Index(3));
    let expected = [(vec![4, 5], Budget::Repeated, vec![]), (vec![6, 7], Budget::Configured, vec![])];
    assert_eq!(harness.runs()[..2], expected);
}

#[test]
fn an_entry_on_which_a_majority_fails_is_skipped() {
    let mut harness = Harness::new_leader();
    harness.fail_on(3, Budget::Configured);
    harness.fail_on(3, Budget::Relaxed);
    assert_eq!((harness.verdicts(), harness.piggyback()), (vec![], directive(2, 0, Some(3))));
    let failed = retry(3, false);
    let reply = Message::HeartbeatReply { round: 0 };
    harness.receive_with(THREE, harness.term() - 1, reply.clone(), Some(failed.clone()));
    harness.settle();
    assert_eq!(harness.verdicts(), [], "a report from an earlier term");
    harness.receive_with(THREE, harness.term(), reply, Some(failed));
    harness.settle();
    assert_eq!(harness.verdicts(), [(3, Ruling::Skip(fault()))]);
}

#[test]
fn a_follower_that_passes_the_retry_takes_over() {
    let mut harness = Harness::new_leader();
    harness.fail_on(3, Budget::Configured);
    harness.fail_on(3, Budget::Relaxed);
    let passed = retry(3, true);
    harness.receive_with(TWO, harness.term(), Message::HeartbeatReply { round: 0 }, Some(passed));
    harness.settle();
    let appointed = |envelope: &&Envelope| envelope.message == Message::TimeoutNow;
    assert_eq!(harness.messages.iter().filter(appointed).map(|envelope| envelope.to).collect::<Vec<_>>(), [TWO]);
    assert_eq!(harness.verdicts(), []);
}

/// Regression test: in a cluster of four, the leader scheduled the same entry in an endless loop.
#[test]
fn an_entry_is_retried_even_while_the_majority_is_unknown() {
    let mut harness = Harness::new_leader();
    let wrong = HashChain(u128::MAX);
    for (from, at, chain) in [(THREE, 2, wrong), (TWO, 4, chain_at(Index(4)))] {
        let report = Report {
            applied: Some((Index(at), chain)),
            mark: None,
            retry: None,
            needs_after: None,
            level: FeatureLevel::FIRST,
        };
        let reply = Message::HeartbeatReply { round: 0 };
        harness.receive_with(from, harness.term(), reply, Some(Piggyback::Report(report)));
    }
    harness.fail_on(3, Budget::Configured);
    assert_eq!(harness.runs(), [(vec![3], Budget::Relaxed, vec![])]);
}

#[test]
fn a_follower_whose_retry_has_passed_takes_over_even_if_it_waits_for_a_checkpoint() {
    let mut harness = Harness::following();
    harness.receive_with(TWO, 2, Message::Heartbeat { commit: Index(5), round: 1 }, directive(2, 0, Some(3)));
    harness.settle();
    harness.run_jobs();
    harness.replica.set_lacks_space(true);
    harness.tick();

    harness.receive_with(TWO, 2, Message::TimeoutNow, None);
    assert_eq!(harness.replica.raft().status().role, RoleName::Candidate);
}

#[test]
fn a_follower_retries_an_entry_and_rewinds_if_it_is_skipped() {
    let mut harness = Harness::following();
    let heartbeat = Message::Heartbeat { commit: Index(5), round: 1 };
    harness.receive_with(TWO, 2, heartbeat.clone(), directive(2, 0, Some(3)));
    harness.settle();
    assert_eq!(harness.retry(), None);
    assert_eq!(harness.runs(), [(vec![3], Budget::Relaxed, vec![])]);
    harness.run_jobs();
    assert_eq!(harness.replica.machine(), (Index(2), chain_at(Index(2))));
    assert_eq!(harness.retry(), Some((Index(3), true)));
    let skip = verdict(3, &Ruling::Skip(fault()));
    let prev = LogPosition::new(Term(2), Index(5));
    let append = Message::Append { prev, entries: vec![entry(2, 6, skip)], commit: Index(6) };
    harness.receive_with(TWO, 2, append, directive(6, 6, None));
    harness.settle();
    let [Job::Rewind(Index(2), chain), Job::Apply(run), ..] = &harness.jobs[..] else { panic!("{:?}", harness.jobs) };
    assert_eq!((*chain, run.rulings.rulings.len()), (chain_at(Index(2)), 1));
}

#[test]
fn the_result_of_a_retry_is_ignored_after_a_snapshot() {
    let mut harness = Harness::following();
    let heartbeat = Message::Heartbeat { commit: Index(5), round: 1 };
    harness.receive_with(TWO, 2, heartbeat, directive(2, 0, Some(3)));
    harness.settle();
    assert_eq!(harness.runs(), [(vec![3], Budget::Relaxed, vec![])]);
    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 9) });
    let position = LogPosition::new(Term(2), Index(3));
    let outcome = Outcome::Nothing;
    let changed = vec![];
    let chain = HashChain(u128::MAX);
    harness.replica.applied(vec![Applied { position, outcome, changed, events: vec![], chain }], Duration::ZERO);
    assert_eq!(harness.replica.machine(), (Index(2), chain_at(Index(2))), "not reported");
    harness.replica.restored(&meta(2, 9), 0, chain_at(Index(9)), vec![], AccessControl::default(), FeatureLevel::FIRST);
    harness.clear_effects();
    harness.receive_entries(TWO, 2, (2, 9), vec![entry(2, 10, Payload::Noop)], 10);
    assert_eq!(harness.runs(), [(vec![10], Budget::Relaxed, vec![])], "the machine continues");
}

#[test]
fn a_snapshot_ends_a_retry_without_a_result() {
    let mut harness = Harness::following();
    let heartbeat = Message::Heartbeat { commit: Index(5), round: 1 };
    harness.receive_with(TWO, 2, heartbeat, directive(2, 0, Some(3)));
    harness.settle();
    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 9) });
    harness.replica.restored(&meta(2, 9), 0, chain_at(Index(9)), vec![], AccessControl::default(), FeatureLevel::FIRST);
    harness.clear_effects();
    harness.receive_entries(TWO, 2, (2, 9), vec![entry(2, 10, Payload::Noop)], 10);
    assert_eq!(harness.runs(), [(vec![10], Budget::Relaxed, vec![])]);
}

#[test]
fn a_follower_reports_a_failed_retry_and_does_not_run_it_again() {
    let mut harness = Harness::following();
    let heartbeat = Message::Heartbeat { commit: Index(5), round: 1 };
    harness.receive_with(TWO, 2, heartbeat.clone(), directive(2, 0, Some(3)));
    harness.settle();
    harness.fail_on(3, Budget::Relaxed);
    harness.receive_with(TWO, 2, heartbeat, directive(2, 0, Some(3)));
    harness.settle();
    assert_eq!(harness.retry(), Some((Index(3), false)));
    assert_eq!(harness.runs(), []);
}

#[test]
fn a_replica_that_cannot_apply_an_entry_gets_a_snapshot_and_then_stops() {
    let mut harness = Harness::following();
    harness.receive_with(TWO, 2, Message::Heartbeat { commit: Index(5), round: 1 }, directive(4, 0, None));
    harness.settle();
    harness.fail_on(3, Budget::Relaxed);
    assert_eq!((harness.replica.quarantine(), harness.runs()), (Some(Index(3)), vec![]));
    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 2) });
    harness.jobs.clear();
    harness.replica.restored(&meta(2, 2), 0, chain_at(Index(2)), vec![], AccessControl::default(), FeatureLevel::FIRST);
    harness.settle();
    harness.replica.apply_failed(ApplyFailure { on: Index(3), budget: Budget::Relaxed, fault: fault() });
    let stop = harness.replica.effects(harness.now()).stop.unwrap();
    assert!(stop.contains("crashed on entry 3"), "{stop}");
}

#[test]
fn the_client_of_a_service_gets_the_machines_reply_to_a_skipped_call() {
    let mut harness = Harness::alone(settings()).of_kind(true);
    harness.write(1, "a");
    harness.settle();
    let index = harness.last();
    harness.fail_with(index.0, Budget::Configured, out_of_fuel());
    assert_eq!(harness.runs()[0].2, [(index, Ruling::Skip(out_of_fuel()))]);
    assert_eq!(harness.answer(1), None);

    let position = LogPosition::new(Term(harness.term()), index);
    let outcome = Outcome::Written(Err(CommandError::Refused("out of fuel".to_owned())));
    let applied = Applied { position, outcome, changed: vec![], events: vec![], chain: chain_at(index) };
    harness.replica.applied(vec![applied], Duration::ZERO);
    harness.settle();
    assert_eq!(harness.answer(1), Some(&Ok((index, Err("out of fuel".to_owned())))));
}

#[test]
fn a_follower_beyond_the_margin_stops_at_an_entry_within_its_apply_limit() {
    for is_service in [false, true] {
        let mut harness = Harness::following().of_kind(is_service);
        harness.receive_with(TWO, 2, Message::Heartbeat { commit: Index(5), round: 1 }, directive(3, 0, None));
        harness.settle();
        harness.fail_with(3, Budget::Relaxed, out_of_fuel());
        harness.assert_beyond_margin(3);
    }
}

#[test]
fn a_leader_beyond_the_margin_skips_no_entry_within_its_former_apply_limit() {
    for is_service in [false, true] {
        let mut harness = Harness::new_leader().of_kind(is_service);
        harness.replica.apply_control.apply_limit = Index(3);
        harness.majority_lacks_fuel(3);
        harness.assert_beyond_margin(3);
    }
}

#[test]
fn a_leader_beyond_the_margin_skips_no_entry_within_its_record() {
    let mut backend = Harness::new_leader();
    backend.replica.recall_applied(Index(3));
    backend.majority_lacks_fuel(3);
    backend.assert_beyond_margin(3);

    let mut service = Harness::new_leader().of_kind(true);
    service.replica.check_replay(Index(3), chain_at(Index(3)));
    service.majority_lacks_fuel(3);
    assert!(service.replica.contradicts_record());
    assert_eq!(service.verdicts(), []);
}

#[test]
fn a_follower_beyond_the_margin_does_not_vote_to_skip_an_entry_within_its_record() {
    let mut harness = Harness::following();
    harness.replica.recall_applied(Index(3));
    harness.receive_with(TWO, 2, Message::Heartbeat { commit: Index(5), round: 1 }, directive(2, 0, Some(3)));
    harness.settle();
    harness.fail_with(3, Budget::Relaxed, out_of_fuel());
    assert_eq!(harness.retry(), None);
    harness.assert_beyond_margin(3);
}

#[test]
fn a_majority_beyond_the_margin_skips_an_entry_that_is_not_known_to_be_applied() {
    for is_service in [false, true] {
        let mut harness = Harness::new_leader().of_kind(is_service);
        harness.replica.recall_applied(Index(2));
        harness.majority_lacks_fuel(3);
        assert_eq!(harness.verdicts(), [(3, Ruling::Skip(out_of_fuel()))]);
        assert_eq!(harness.replica.quarantine(), None);
    }
}

#[test]
fn a_slow_follower_whose_retry_fails_after_the_verdict_follows_that() {
    for ruling in [Ruling::Skip(out_of_fuel()), Ruling::Keep] {
        let mut harness = Harness::following();
        harness.receive_with(TWO, 2, Message::Heartbeat { commit: Index(5), round: 1 }, directive(2, 0, Some(3)));
        harness.settle();
        let prev = LogPosition::new(Term(2), Index(5));
        let append = Message::Append { prev, entries: vec![entry(2, 6, verdict(3, &ruling))], commit: Index(6) };
        harness.receive_with(TWO, 2, append, directive(6, 6, None));
        harness.settle();

        harness.fail_with(3, Budget::Relaxed, out_of_fuel());
        assert_eq!(harness.replica.quarantine(), None);
        assert_eq!(harness.runs(), [(vec![3, 4, 5, 6], Budget::Relaxed, vec![(Index(3), ruling)])]);
    }
}

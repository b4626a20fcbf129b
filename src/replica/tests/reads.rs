//! Reads share confirmations, wait for the entries that they need, and survive lost requests.

use super::*;
use crate::machine::{ApplyFailure, Budget};
use crate::protocol::{BackendFault, GuestFault};
use crate::replica::early_reads::EarlyReads;

pub(super) fn read_requests_to(harness: &Harness, to: Incarnation) -> Vec<raft::ReadId> {
    let read_request = |envelope: &Envelope| match envelope.message {
        Message::ReadIndex { id } if envelope.to == to => Some(id),
        _ => None,
    };
    harness.messages.iter().filter_map(read_request).collect()
}

/// A follower of `TWO` in term 2.
pub(super) fn follower() -> Harness {
    let mut harness = Harness::follower();
    harness.receive_entries(TWO, 2, (1, 1), vec![entry(2, 2, Payload::Noop)], 2);
    harness.run_jobs();
    harness.clear_effects();
    harness
}

/// Delivers the reply of `TWO` to the leader's latest heartbeat round.
fn confirm(harness: &mut Harness) {
    let round = *harness.heartbeat_rounds().last().unwrap();
    harness.receive(TWO, harness.term(), Message::HeartbeatReply { round });
}

fn answered(harness: &Harness) -> Vec<u64> {
    harness.answers.iter().filter(|(_, result)| result.is_ok()).map(|(ticket, _)| ticket.0).collect()
}

#[test]
fn concurrent_reads_share_a_confirmation_and_later_ones_do_not() {
    let mut harness = Harness::settled_leader();
    (1..=3).for_each(|ticket| harness.query(ticket));
    harness.settle();
    harness.query(4);
    harness.settle();
    assert_eq!(harness.queries(), [vec![1, 2, 3], vec![4]], "they run meanwhile");
    harness.run_jobs();
    assert_eq!((harness.answers.len(), harness.heartbeat_rounds().len()), (0, 1), "not confirmed");
    confirm(&mut harness);
    assert_eq!(answered(&harness), [1, 2, 3]);
    confirm(&mut harness);
    assert_eq!(answered(&harness), [1, 2, 3, 4]);
    assert_eq!((harness.jobs.len(), harness.replica.reads.len()), (0, 0), "each has run once");
}

#[test]
fn an_early_read_that_is_confirmed_first_is_answered_when_it_has_run() {
    let mut harness = Harness::settled_leader();
    harness.query(1);
    harness.settle();
    confirm(&mut harness);
    assert_eq!(harness.queries(), [[1]]);
    harness.run_jobs();
    assert_eq!((answered(&harness), harness.replica.reads.len()), (vec![1], 0));
}

#[test]
fn an_early_read_sees_all_that_the_leader_has_applied() {
    let mut harness = Harness::settled_leader();
    harness.write(1, "a");
    harness.settle();
    harness.replicate();
    harness.run_jobs();
    harness.query(2);
    harness.settle();
    assert!(matches!(harness.jobs[..], [Job::Query(at, _)] if at == harness.last()), "{:?}", harness.jobs);
}

#[test]
fn the_early_reads_of_a_deposed_leader_run_again_on_the_state_of_the_new_one() {
    let mut harness = Harness::settled_leader();
    harness.query(1);
    harness.settle();
    harness.run_jobs();
    // The second query is still running when the leader is deposed.
    harness.query(2);
    harness.settle();
    let last = harness.last().0;
    let term = harness.term();
    harness.receive(TWO, term + 1, Message::Heartbeat { commit: Index(last), round: 1 });
    harness.run_jobs();
    for id in read_requests_to(&harness, TWO) {
        harness.receive(TWO, term + 1, Message::ReadIndexReply { id, index: Index(last + 1) });
    }
    assert_eq!(harness.answers, BTreeMap::new());
    harness.receive_entries(TWO, term + 1, (term, last), vec![entry(term + 1, last + 1, Payload::Noop)], last + 1);
    harness.run_jobs();
    let current = Ok((Index(last + 1), Ok(Bytes::new())));
    assert_eq!(harness.answers, [(Ticket(1), current.clone()), (Ticket(2), current)].into());
    assert_eq!(harness.replica.reads.len(), 0);
}

#[test]
fn a_follower_without_a_query_machine_redirects_readers_and_has_one_built() {
    let mut harness = Harness::settled_leader();
    harness.replica.set_query_machine_missing(true);
    harness.query(1);
    harness.settle();
    assert!(matches!(harness.jobs[..], [Job::Query(..)]), "a leader has nobody to redirect to: {:?}", harness.jobs);
    harness.run_jobs();

    let (term, commit) = (harness.term() + 1, harness.last());
    harness.receive(TWO, term, Message::Heartbeat { commit, round: 1 });
    harness.run_jobs();
    for ticket in [2, 3] {
        harness.query(ticket);
        harness.settle();
        assert_eq!(harness.answers[&Ticket(ticket)], Err(RequestError::NotLeader { leader: harness.replica.leader() }));
    }
    assert!(matches!(harness.jobs[..], [Job::PrepareQueries]), "{:?}", harness.jobs);

    harness.replica.set_query_machine_missing(false);
    harness.query(4);
    harness.settle();
    assert!(!harness.answers.contains_key(&Ticket(4)));
}

#[test]
fn an_early_read_that_the_machine_declines_needs_a_confirmation_of_its_own() {
    let mut harness = Harness::settled_leader();
    harness.query(1);
    harness.settle();
    let Some(Job::Query(_, queries)) = harness.jobs.pop() else { panic!("{:?}", harness.jobs) };
    harness.replica.declined(queries);
    harness.settle();
    harness.run_jobs();
    confirm(&mut harness);
    assert_eq!(harness.answers, BTreeMap::new());
    confirm(&mut harness);
    assert_eq!((answered(&harness), harness.replica.reads.len()), (vec![1], 0));
}

#[test]
fn an_early_answer_from_an_entry_that_is_not_applied_stays_unseen() {
    let mut harness = Harness::settled_leader();
    harness.query(1);
    harness.settle();
    let Some(Job::Query(at, queries)) = harness.jobs.pop() else { panic!("{:?}", harness.jobs) };
    harness.answer_queries_at(at.next(), queries);
    // The verdict on that entry might be to skip it.
    harness.write(2, "a");
    harness.settle();
    harness.replicate();
    harness.run_jobs();
    confirm(&mut harness);
    assert_eq!(harness.answer(1), Some(&Err(RequestError::Overloaded)));
}

#[test]
fn the_number_of_early_reads_is_bounded() {
    let mut harness = Harness::settled_leader();
    let most = EarlyReads::MAX as u64;
    (0..=most).for_each(|ticket| harness.query(ticket));
    harness.settle();
    assert!(harness.queries().concat().into_iter().eq(0..most));
    harness.run_jobs();
    confirm(&mut harness);
    assert_eq!(harness.queries(), [[most]]);
}

#[test]
fn many_reads_are_split_into_several_jobs() {
    let mut harness = Harness::settled_leader();
    let count = 2 * Replica::MAX_QUERIES_PER_JOB as u64 + 1;
    (0..count).for_each(|ticket| harness.query(ticket));
    harness.settle();
    let [round] = harness.heartbeat_rounds()[..] else { panic!("{:?}", harness.messages) };
    harness.receive(TWO, harness.term(), Message::HeartbeatReply { round });
    let jobs = harness.queries();
    let most = Replica::MAX_QUERIES_PER_JOB;
    assert_eq!(jobs.iter().map(Vec::len).collect::<Vec<_>>(), [most, most, 1]);
    assert!(jobs.concat().into_iter().eq(0..count), "in order of arrival");
}

#[test]
fn a_read_runs_after_the_entries_that_it_needs() {
    let mut harness = follower();
    harness.query(1);
    harness.settle();
    let [id] = read_requests_to(&harness, TWO)[..] else { panic!("one request") };
    harness.receive(TWO, 2, Message::ReadIndexReply { id, index: Index(4) });
    harness.receive_entries(TWO, 2, (2, 2), vec![entry(2, 3, Payload::Noop), entry(2, 4, Payload::Noop)], 3);
    assert_eq!(harness.queries(), Vec::<Vec<u64>>::new(), "entry 4 is not committed here");
    harness.receive(TWO, 2, Message::Heartbeat { commit: Index(4), round: 1 });
    let [Job::Apply(third), Job::Apply(fourth), Job::Query(..)] = &harness.jobs[..] else {
        panic!("{:?}", harness.jobs)
    };
    assert_eq!((third.entries.last().unwrap().index, fourth.entries.last().unwrap().index), (Index(3), Index(4)));
}

#[test]
fn a_read_does_not_wait_for_an_entry_that_crashed_the_component() {
    let mut harness = Harness::settled_leader();
    let applied = harness.last();
    let fatal = harness.last().next();
    harness.write(1, "a");
    harness.settle();
    harness.replicate();
    harness.clear_effects();
    let fault = BackendFault { kind: GuestFault::Trap, message: String::new() };
    harness.replica.apply_failed(ApplyFailure { on: fatal, budget: Budget::Configured, fault });
    harness.settle();
    assert_eq!((harness.replica.raft().commit(), harness.replica.machine().0), (fatal, applied));

    harness.query(2);
    harness.settle();
    confirm(&mut harness);
    assert_eq!(harness.queries(), [[2]]);
    assert!(harness.jobs.iter().any(|job| matches!(job, Job::Query(at, _) if *at == applied)), "{:?}", harness.jobs);
    // A follower's read does not wait for the entry either.
    harness.receive(THREE, harness.term(), Message::ReadIndex { id: raft::ReadId(7) });
    let reply = Message::ReadIndexReply { id: raft::ReadId(7), index: applied };
    assert!(harness.messages.iter().any(|envelope| envelope.message == reply), "{:?}", harness.messages);
}

#[test]
fn with_quorum_first_replication_an_unread_follower_applies_at_ticks() {
    let mut harness = Harness::new(3, settings(), ConfigValues { is_quorum_first: true, ..values() });
    let applied = |harness: &mut Harness| {
        let last = match &harness.jobs[..] {
            [] => None,
            [.., Job::Apply(run)] => run.entries.last().map(|entry| entry.index.0),
            jobs => panic!("{jobs:?}"),
        };
        harness.run_jobs();
        harness.clear_effects();
        last
    };

    harness.receive_entries(TWO, 2, (1, 1), vec![entry(2, 2, Payload::Noop)], 2);
    harness.tick();
    assert_eq!(applied(&mut harness), Some(2));

    harness.tick();
    harness.receive_entries(TWO, 2, (2, 2), vec![entry(2, 3, Payload::Noop)], 3);
    harness.receive_entries(TWO, 2, (2, 3), vec![entry(2, 4, Payload::Noop)], 4);
    assert_eq!(applied(&mut harness), Some(3), "the first entry after a tick is applied at once");
    harness.tick();
    assert_eq!(applied(&mut harness), Some(4));

    harness.receive_entries(TWO, 2, (2, 4), vec![entry(2, 5, Payload::Noop)], 5);
    harness.receive_entries(TWO, 2, (2, 5), vec![entry(2, 6, Payload::Noop)], 6);
    assert_eq!(applied(&mut harness), None);

    let large = Payload::Data(vec![0; 256 << 10].into());
    harness.receive_entries(TWO, 2, (2, 6), vec![entry(2, 7, large)], 7);
    assert_eq!(applied(&mut harness), Some(7));

    harness.replica.set_has_consumers(true);
    harness.receive_entries(TWO, 2, (2, 7), vec![entry(2, 8, Payload::Noop)], 8);
    assert_eq!(applied(&mut harness), Some(8));
    harness.replica.set_has_consumers(false);

    harness.query(1);
    harness.settle();
    harness.receive_entries(TWO, 2, (2, 8), vec![entry(2, 9, Payload::Noop)], 9);
    assert_eq!(applied(&mut harness), Some(9));
}

#[test]
fn a_read_runs_after_the_snapshot_that_it_needs() {
    let mut harness = follower();
    harness.query(1);
    harness.settle();
    let [id] = read_requests_to(&harness, TWO)[..] else { panic!("one request") };
    harness.receive(TWO, 2, Message::ReadIndexReply { id, index: Index(9) });
    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 9) });
    assert!(matches!(harness.jobs[..], [Job::Restore(_), Job::Query(..)]), "{:?}", harness.jobs);
}

#[test]
fn a_new_leader_reads_nothing_before_an_entry_of_its_term_is_committed() {
    let mut harness = Harness::leader();
    harness.query(1);
    harness.settle();
    confirm(&mut harness);
    assert_eq!(harness.queries(), Vec::<Vec<u64>>::new());
    harness.replicate();
    assert_eq!(harness.queries(), [[1]]);
    assert!(matches!(harness.jobs[..], [.., Job::Apply(_), Job::Query(..)]), "{:?}", harness.jobs);
}

#[test]
fn a_read_index_request_is_retried_after_a_change_of_leader() {
    let mut harness = follower();
    harness.query(1);
    harness.settle();
    harness.receive(THREE, 3, Message::Heartbeat { commit: Index(2), round: 1 });
    let [old] = read_requests_to(&harness, TWO)[..] else { panic!("one request") };
    let [new] = read_requests_to(&harness, THREE)[..] else { panic!("one request") };
    assert_ne!(old, new);
    harness.receive(THREE, 3, Message::ReadIndexReply { id: old, index: Index(2) });
    assert_eq!(harness.queries(), Vec::<Vec<u64>>::new(), "an answer to the old request");
    harness.receive(THREE, 3, Message::ReadIndexReply { id: new, index: Index(2) });
    assert_eq!(harness.queries(), [[1]]);
}

#[test]
fn a_follower_that_its_leader_does_not_answer_redirects_readers_until_it_does() {
    let mut harness = follower();
    harness.query(1);
    for round in 1..=u64::from(ELECTION_TICKS) + 1 {
        harness.tick();
        harness.receive(TWO, 2, Message::Heartbeat { commit: Index(2), round });
    }
    let redirect = RequestError::NotLeader { leader: harness.replica.leader() };
    assert_eq!(harness.answers, [(Ticket(1), Err(redirect))].into());

    harness.query(2);
    harness.settle();
    for id in read_requests_to(&harness, TWO) {
        harness.receive(TWO, 2, Message::ReadIndexReply { id, index: Index(2) });
    }
    assert_eq!(harness.queries(), [[2]]);
}

#[test]
fn a_peer_without_a_leader_refuses_its_reads_after_an_election_timeout() {
    let mut harness = Harness::follower();
    harness.query(1);
    (1..ELECTION_TICKS).for_each(|_| harness.tick());
    assert_eq!(harness.answers, BTreeMap::new());
    harness.tick();
    assert_eq!(harness.answers, [(Ticket(1), Err(RequestError::NoLeader))].into());
}

#[test]
fn a_deposed_leader_asks_the_new_leader() {
    let mut harness = Harness::settled_leader();
    harness.query(1);
    harness.settle();
    harness.run_jobs();
    harness.receive(TWO, harness.term() + 1, Message::Heartbeat { commit: Index(1), round: 1 });
    assert_eq!(read_requests_to(&harness, TWO).len(), 1, "asks the new leader");
}

#[test]
fn reads_wait_for_a_leader_until_their_deadline() {
    let mut harness = Harness::follower();
    harness.query_by(1, 2 * TICK_MS);
    harness.query(2);
    harness.tick();
    assert_eq!(harness.answers, BTreeMap::new());
    harness.tick();
    assert_eq!(harness.answers, [(Ticket(1), Err(RequestError::NoLeader))].into());
    harness.receive(TWO, 2, Message::Heartbeat { commit: Index(1), round: 1 });
    assert_eq!(read_requests_to(&harness, TWO).len(), 1);
}

#[test]
fn a_read_without_a_confirmation_fails_with_no_leader() {
    let mut harness = Harness::settled_leader();
    harness.query_by(1, harness.now_ms + TICK_MS);
    harness.settle();
    harness.run_jobs();
    harness.tick();
    assert_eq!(harness.answers, [(Ticket(1), Err(RequestError::NoLeader))].into());
    confirm(&mut harness);
    assert_eq!((harness.jobs.len(), harness.replica.reads.len()), (0, 0));
}

#[test]
fn a_confirmed_read_that_the_machine_does_not_reach_fails_as_overloaded() {
    let mut harness = follower();
    harness.query_by(1, harness.now_ms + TICK_MS);
    harness.settle();
    let [id] = read_requests_to(&harness, TWO)[..] else { panic!("one request") };
    harness.receive(TWO, 2, Message::ReadIndexReply { id, index: Index(9) });
    harness.tick();
    assert_eq!(harness.answers, [(Ticket(1), Err(RequestError::Overloaded))].into());
    harness.receive(TWO, 2, Message::Snapshot { meta: meta(2, 9) });
    assert_eq!(harness.queries(), Vec::<Vec<u64>>::new());
}

#[test]
fn reads_count_as_waiting_until_the_machine_has_answered_them() {
    let mut harness = Harness::alone(settings());
    let most = Replica::MAX_WAITING as u64;
    (0..most).for_each(|ticket| harness.query(ticket));
    harness.settle();
    assert_eq!(harness.queries().concat().len() as u64, most, "the machine has all of them");
    harness.query(most);
    harness.settle();
    assert_eq!(harness.answers, [(Ticket(most), Err(RequestError::Overloaded))].into());
    harness.run_jobs();
    harness.query(most + 1);
    harness.settle();
    assert_eq!(harness.queries(), [[most + 1]]);
}

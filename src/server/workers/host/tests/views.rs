//! Tests of the queries of a service, which are answered from views of its state.

use super::canary::begin as begin_canary;
use super::notes::{note, query, reply_text};
use super::*;
use crate::protocol::{CanaryEnd, CanaryReport};
use crate::server::workers::pool::WorkerPool;

fn query_at(index: u64, words: &[&'static str]) -> MachineJob {
    MachineJob::Replica(Job::Query(Index(index), words.iter().copied().map(query).collect()))
}

fn answer(task: ReadTask) -> MachineEvent {
    let Some(event) = task.run().event else { panic!("this is no query of a client") };
    event
}

/// The entry and the reply of the only answer.
pub(super) fn answer_of(event: &MachineEvent) -> (u64, Bytes) {
    let MachineEvent::Answered(answers) = event else { panic!("{event:?}") };
    let [QueryAnswer { index, result: Ok(answer), .. }] = &answers[..] else { panic!("{answers:?}") };
    (index.0, answer.reply.clone().unwrap())
}

fn answered(event: &MachineEvent) -> (u64, String) {
    let (index, reply) = answer_of(event);
    (index, reply_text(&reply))
}

#[test]
fn queries_see_the_state_of_their_place_among_the_jobs() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
        let mut host = peer.host(isolation);
        assert!(host.run(query_at(3, &["a", "b"])).is_empty());
        assert!(matches!(host.run(apply(vec![note(4, "a=3")]))[..], [MachineEvent::Applied(_)]));
        let tasks = host.take_read_tasks();
        let answers: Vec<_> = tasks.into_iter().rev().map(|task| answered(&answer(task))).collect();
        assert_eq!(answers, [(3, "2".into()), (3, "1".into())]);
        assert!(matches!(host.run(query_at(5, &["a"]))[..], [MachineEvent::Declined(_)]));
        assert!(host.take_read_tasks().is_empty() && host.take_build_tasks().is_empty());
    }
}

#[test]
fn no_answer_comes_from_a_state_that_was_replaced() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotTaken(..)]));
    host.run(query_at(3, &["a"]));
    let before = host.take_read_tasks().remove(0);
    assert!(matches!(host.run(MachineJob::Replica(Job::Restore(meta(3))))[..], [MachineEvent::Restored { .. }]));
    let event = answer(before);
    assert!(matches!(&event, MachineEvent::Declined(queries) if *queries == [query("a")]), "{event:?}");
    host.run(query_at(3, &["a"]));
    assert_eq!(answered(&answer(host.take_read_tasks().remove(0))), (3, "1".into()));
}

#[test]
fn canaries_and_backups_work_from_snapshot_and_log() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotTaken(..)]));
    peer.append(vec![note(4, "a=2")]);
    host.run(apply(vec![note(4, "a=2")]));
    let report = begin_canary(&mut host, peer.genesis.component, 1);
    host.run(apply(vec![note(5, "a=3")]));
    let expected = CanaryReport { commands: 1, ..CanaryReport::without_commands(Index(4), CanaryEnd::Done) };
    assert_eq!(report.blocking_recv().unwrap(), expected);

    let (reply, state) = oneshot::channel();
    host.run(MachineJob::Backup(reply));
    let state = state.blocking_recv().unwrap().unwrap();
    assert_eq!(((state.position.index, state.chain), state.snapshot.is_some()), (host.at(), true));
}

#[test]
fn a_changed_deadline_is_reported_once_before_its_entry() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let mut next = 4;
    let mut deadline = |word| {
        let events = host.run(apply(vec![note(next, word)]));
        next += 1;
        match events[..] {
            [MachineEvent::Deadline(next_ms), MachineEvent::Applied(_)] => Some(next_ms),
            [MachineEvent::Applied(_)] => None,
            _ => panic!("{events:?}"),
        }
    };
    let found = ["due=500", "a=2", "due=500", "due=400", "due=never", "a=3"].map(&mut deadline);
    assert_eq!(found, [Some(Some(500)), None, None, Some(Some(400)), Some(None), None]);
}

#[test]
fn a_long_query_holds_up_neither_commands_nor_other_queries() {
    let (peer, gate) = TestPeer::with_notes(&["a=1", "b=2"]);
    let (sink, events) = channel();
    let (pool, threads) = WorkerPool::start(1, Box::new(move |_, event| drop(sink.send(event)))).unwrap();
    pool.add(PEER, peer.host(Isolation::Separate));
    pool.give(PEER, query_at(3, &["wait"]));
    gate.await_query();
    pool.give_all([(PEER, apply(vec![note(4, "a=3")])), (PEER, query_at(4, &["a"]))]);
    assert!(matches!(events.recv().unwrap(), MachineEvent::Applied(_)));
    assert_eq!(answered(&events.recv().unwrap()), (4, "3".into()));
    gate.open();
    assert_eq!(answered(&events.recv().unwrap()), (3, "".into()));
    threads.stop();
}

#[test]
fn queries_that_have_not_begun_can_be_taken_back() {
    let (peer, gate) = TestPeer::with_notes(&["a=1", "b=2"]);
    let (sink, events) = channel();
    let (pool, threads) = WorkerPool::start(1, Box::new(move |_, event| drop(sink.send(event)))).unwrap();
    pool.add(PEER, peer.host(Isolation::Separate));
    // There are more queries than threads, and none finishes before the gate opens.
    pool.give(PEER, query_at(3, &["wait"; 100]));
    gate.await_query();
    assert!(pool.take_queries(PEER, &|_| false).is_empty());
    let taken = pool.take_queries(PEER, &|_| true).len();
    assert!((50..100).contains(&taken), "{taken}");
    gate.open();
    (taken..100).for_each(|_| assert_eq!(answered(&events.recv().unwrap()), (3, "".into())));
    pool.give(PEER, query_at(3, &["a"]));
    assert_eq!(answered(&events.recv().unwrap()), (3, "1".into()), "none of the others has run");
    threads.stop();
}

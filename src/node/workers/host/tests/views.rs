//! Tests of a machine that offers views of its state.

use std::sync::atomic::Ordering;

use super::canary::begin as begin_canary;
use super::notes::query;
use super::*;
use crate::node::workers::backend::snapshot::MAX_PROVEN_BYTES;
use crate::node::workers::pool::WorkerPool;
use crate::node::workers::task::ViewTask;
use crate::protocol::{CanaryEnd, CanaryReport};

fn query_at(index: u64, words: &[&'static str]) -> MachineJob {
    MachineJob::Replica(Job::Query(Index(index), words.iter().copied().map(query).collect()))
}

fn answer(task: ViewTask) -> MachineEvent {
    let Some(event) = task.run().event else { panic!("this is no query of a client") };
    event
}

/// The entry and the reply of the only answer.
pub(super) fn answered(event: &MachineEvent) -> (u64, Bytes) {
    let MachineEvent::Answered(answers) = event else { panic!("{event:?}") };
    let [QueryAnswer { index, result: Ok(answer), .. }] = &answers[..] else { panic!("{answers:?}") };
    (index.0, answer.reply.clone().unwrap())
}

#[test]
fn queries_see_the_state_of_their_place_among_the_jobs() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
        let mut host = peer.host(isolation);
        assert!(host.run(query_at(3, &["a", "b"])).is_empty());
        assert!(matches!(host.run(apply(vec![entry(4, "a=3")]))[..], [MachineEvent::Applied(_)]));
        let tasks = host.take_view_tasks();
        let answers: Vec<_> = tasks.into_iter().rev().map(|task| answered(&answer(task))).collect();
        assert_eq!(answers, [(3, "2".into()), (3, "1".into())]);
        assert!(matches!(host.run(query_at(5, &["a"]))[..], [MachineEvent::Declined(_)]));
        assert!(host.take_view_tasks().is_empty() && host.take_build_tasks().is_empty());
    }
}

#[test]
fn no_answer_comes_from_a_state_that_was_replaced() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotTaken(..)]));
    host.run(query_at(3, &["a"]));
    let before = host.take_view_tasks().remove(0);
    assert!(matches!(host.run(MachineJob::Replica(Job::Restore(meta(3))))[..], [MachineEvent::Restored { .. }]));
    let event = answer(before);
    assert!(matches!(&event, MachineEvent::Declined(queries) if *queries == [query("a")]), "{event:?}");
    host.run(query_at(3, &["a"]));
    assert_eq!(answered(&answer(host.take_view_tasks().remove(0))), (3, "1".into()));
}

#[test]
fn snapshots_are_written_from_a_view_and_not_from_the_log() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        for job in [Job::Snapshot, Job::SnapshotAsIs] {
            let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
            let mut host = peer.host(isolation);
            let chain = host.at().1;
            peer.write(Write { discard_through: Some(meta(3).position), ..Write::new(WriteToken(2)) });
            assert!(host.run(MachineJob::Replica(job(meta(3)))).is_empty());
            let task = host.take_snapshot_task().unwrap();
            assert!(matches!(host.run(apply(vec![entry(4, "a=3")]))[..], [MachineEvent::Applied(_)]));
            let events = host.run(MachineJob::SnapshotDone(task.run()));
            assert!(matches!(&events[..], [MachineEvent::SnapshotTaken(taken, _)] if *taken == meta(3)), "{events:?}");

            let mut restored = peer.new_host(isolation);
            restored.run(MachineJob::Start(Some(meta(3))));
            assert_eq!(restored.at(), (Index(3), chain));
            restored.run(query_at(3, &["a"]));
            assert_eq!(answered(&answer(restored.take_view_tasks().remove(0))), (3, "1".into()));
        }
    }
}

#[test]
fn only_small_snapshots_are_restored_as_a_proof() {
    let (peer, factory) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    let large: &'static str = String::leak("c=".to_owned() + &"x".repeat(MAX_PROVEN_BYTES as usize));
    for (index, word, restored) in [(4, "a=2", 1), (5, large, 1), (6, "c=", 2)] {
        host.run(apply(vec![entry(index, word)]));
        let events = take_snapshot_at(&mut host, index);
        assert!(matches!(events[..], [MachineEvent::SnapshotTaken(..)]), "{events:?}");
        assert_eq!(factory.restored.load(Ordering::Relaxed), restored);
    }
}

#[test]
fn queries_are_answered_while_a_large_state_is_rebuilt() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    host.large_state_bytes = 1;
    peer.append(vec![entry(4, "a=3"), entry(5, "panic")]);
    assert!(matches!(host.run(apply(vec![entry(4, "a=3")]))[..], [MachineEvent::Applied(_)]));
    assert!(host.take_build_tasks().is_empty(), "it needs no query machine");
    let events = host.run(apply(vec![entry(5, "panic")]));
    assert!(matches!(events[..], [MachineEvent::ApplyFailure(_), MachineEvent::Rebuilding]), "{events:?}");
    host.run(query_at(4, &["a"]));
    assert_eq!(answered(&answer(host.take_view_tasks().remove(0))), (4, "3".into()));
    host.run(query_at(5, &["a"]));
    assert!(host.take_view_tasks().is_empty(), "its client knows of a later entry");
    let task = host.take_build_tasks().remove(0);
    let events = host.run(MachineJob::Built(task.run()));
    assert!(matches!(events[..], [MachineEvent::Started, MachineEvent::Declined(_)]), "{events:?}");
}

#[test]
fn canaries_and_backups_work_from_snapshot_and_log() {
    let (peer, _) = TestPeer::with_notes(&["a=1", "b=2"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotTaken(..)]));
    peer.append(vec![entry(4, "a=2")]);
    host.run(apply(vec![entry(4, "a=2")]));
    let report = begin_canary(&mut host, peer.genesis.component, 1);
    host.run(apply(vec![entry(5, "a=3")]));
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
        let events = host.run(apply(vec![entry(next, word)]));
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
    let (peer, factory) = TestPeer::with_notes(&["a=1", "b=2"]);
    let (sink, events) = channel();
    let (pool, threads) = WorkerPool::start(1, Box::new(move |_, event| drop(sink.send(event)))).unwrap();
    pool.add(PEER, peer.host(Isolation::Separate));
    pool.give(PEER, query_at(3, &["wait"]));
    factory.gate().await_query();
    pool.give_all([(PEER, apply(vec![entry(4, "a=3")])), (PEER, query_at(4, &["a"]))]);
    assert!(matches!(events.recv().unwrap(), MachineEvent::Applied(_)));
    assert_eq!(answered(&events.recv().unwrap()), (4, "3".into()));
    factory.gate().open();
    assert_eq!(answered(&events.recv().unwrap()), (3, "".into()));
    threads.stop();
}

#[test]
fn queries_that_have_not_begun_can_be_taken_back() {
    let (peer, factory) = TestPeer::with_notes(&["a=1", "b=2"]);
    let (sink, events) = channel();
    let (pool, threads) = WorkerPool::start(1, Box::new(move |_, event| drop(sink.send(event)))).unwrap();
    pool.add(PEER, peer.host(Isolation::Separate));
    // More than there are threads, and none ends before the gate opens.
    pool.give(PEER, query_at(3, &["wait"; 100]));
    factory.gate().await_query();
    assert!(pool.take_queries(PEER, &|_| false).is_empty());
    let taken = pool.take_queries(PEER, &|_| true).len();
    assert!((50..100).contains(&taken), "{taken}");
    factory.gate().open();
    (taken..100).for_each(|_| assert_eq!(answered(&events.recv().unwrap()), (3, "".into())));
    pool.give(PEER, query_at(3, &["a"]));
    assert_eq!(answered(&events.recv().unwrap()), (3, "1".into()), "none of the others has run");
    threads.stop();
}

//! Tests of a host whose query machine is on another thread.

use super::builds::{answered_at, query_at};
use super::*;
use crate::protocol::TriggerId;
use crate::replica::{Replica, SessionStreamId};

/// Returns a host at entry 3, and a query of it that has not finished.
fn with_long_query(peer: &TestPeer) -> (MachineHost, ReadTask) {
    let mut host = peer.host(Isolation::Separate);
    host.run_with_queries(query_at(3));
    assert!(host.run(query_at(3)).is_empty());
    let task = host.take_read_tasks().pop().unwrap();
    (host, task)
}

#[test]
fn commands_go_on_during_a_query_and_the_next_query_sees_them() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let (mut host, long) = with_long_query(&peer);
    assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]));
    assert!(host.run_with_queries(query_at(4)).is_empty(), "it waits for the machine");
    let events = host.finish(long);
    assert_eq!((answered_at(&events[..1]), answered_at(&events[1..])), (Some(Index(3)), Some(Index(4))));
}

#[test]
fn the_machine_catches_up_on_the_other_thread_unless_it_has_missed_too_much() {
    static LARGE: [u8; 1 << 20] = [b'c'; 1 << 20];
    let peer = TestPeer::with_log(&["a", "b"]);
    for (count, is_kept) in [(2, true), (QueryMachine::MAX_MISSED_BYTES / LARGE.len() + 2, false)] {
        let (mut host, long) = with_long_query(&peer);
        for index in (4..).take(count) {
            host.run(apply(vec![entry(index, std::str::from_utf8(&LARGE).unwrap())]));
        }
        assert_eq!(answered_at(&host.finish(long)), Some(Index(3)));
        assert_eq!(host.query_machine_at(), is_kept.then(|| host.at()));
    }
}

#[test]
fn a_state_that_was_replaced_during_a_query_answers_nobody() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let (index, chain) = host.at();
    peer.append(vec![entry(4, "c")]);
    host.run(apply(vec![entry(4, "c")]));
    host.run_with_queries(query_at(4));
    host.run(query_at(4));
    let long = host.take_read_tasks().pop().unwrap();
    host.run(query_at(4));
    let mut events = host.run(MachineJob::Replica(Job::Rewind(index, chain)));
    events.extend(host.finish(long));
    assert!(matches!(events[..], [MachineEvent::Declined(_), MachineEvent::Declined(_)]), "{events:?}");
    assert_eq!(host.query_machine_at(), None);
    assert_eq!(answered_at(&host.run_with_queries(query_at(3))), Some(Index(3)));
}

#[test]
fn queries_of_sessions_run_on_the_other_thread_and_return_to_the_replica_after_one_that_kills_the_machine() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    host.run_with_queries(query_at(3));
    let requester = Requester::Session { stream: SessionStreamId(1), id: TriggerId(1), watch: false };
    let query = |word: &'static str| Query {
        requester,
        origin: Default::default(),
        client: None,
        claims: Default::default(),
        session: None,
        wanted: Wanted::Answer(word.into()),
        deadline_ms: 0,
        time: QueryTime::Recent,
    };
    assert!(host.run(MachineJob::Replica(Job::Query(Index(3), ["x", "panic", "y"].map(query).into()))).is_empty());
    let task = host.take_read_tasks().pop().unwrap();
    let ReadResult { event: Some(MachineEvent::Answered(answers)), job: Some(job) } = task.run() else { panic!() };
    assert_eq!(Vec::from_iter(answers.iter().map(|answer| answer.result.is_ok())), [true, false]);

    let events = host.run(job);
    let [MachineEvent::QueryCrashed { cost, .. }, MachineEvent::Declined(declined)] = &events[..] else {
        panic!("{events:?}")
    };
    assert!(!cost.is_zero());
    assert_eq!(*declined, [query("y")]);
}

#[test]
fn queries_that_have_waited_are_answered_in_limited_batches() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let (mut host, long) = with_long_query(&peer);
    let most = Replica::MAX_QUERIES_PER_JOB;
    (0..2 * most + 3).for_each(|_| drop(host.run(query_at(3))));
    let size = |event| if let MachineEvent::Answered(answers) = event { answers.len() } else { panic!("{event:?}") };
    assert_eq!(host.finish(long).into_iter().map(size).collect::<Vec<_>>(), [1, most, most, 3]);
}

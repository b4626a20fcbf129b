//! Tests of spare query machines.

use super::*;
use crate::protocol::TriggerId;
use crate::replica::SessionStreamId;
use crate::server::workers::backend::query_machines::{MAX_SPARE_BYTES, QueryMachines};

/// Queries of one session each, with the number of its stream as their ID.
fn queries(at: u64, words: &[(u64, &'static str)]) -> MachineJob {
    let query = |&(stream, word): &(u64, &'static str)| Query {
        requester: Requester::Session { stream: SessionStreamId(stream), id: TriggerId(stream), watch: false },
        origin: Origin::new(None, stream),
        client: None,
        claims: Default::default(),
        session: None,
        wanted: Wanted::Answer(word.into()),
        deadline_ms: 0,
        time: QueryTime::Recent,
    };
    MachineJob::Replica(Job::Query(Index(at), words.iter().map(query).collect()))
}

/// The stream and the state of each answer.
fn answered(events: Vec<MachineEvent>) -> Vec<(u64, u64)> {
    let answers = |event| if let MachineEvent::Answered(answers) = event { answers } else { panic!("{event:?}") };
    let of = |answer: QueryAnswer| match answer.requester {
        Requester::Session { stream, .. } => (stream.0, answer.index.0),
        Requester::Client(_) => panic!("{answer:?}"),
    };
    events.into_iter().flat_map(answers).map(of).collect()
}

fn machines(host: &mut MachineHost) -> &mut QueryMachines {
    host.backend().query_machines.as_mut().unwrap()
}

fn build(host: &mut MachineHost, tasks: Vec<BuildTask>) -> Vec<MachineEvent> {
    tasks.into_iter().flat_map(|task| host.run_with_queries(MachineJob::Built(task.run()))).collect()
}

/// Returns a host at entry 3 for which every query counts as slow, and the tasks that build its spares.
fn after_long_query(peer: &TestPeer) -> (MachineHost, Vec<BuildTask>) {
    let mut host = peer.host(Isolation::Separate);
    machines(&mut host).long_query = Duration::ZERO;
    assert_eq!(ask(&mut host, &["x"]), [Ok(())]);
    let tasks = host.take_build_tasks();
    (host, tasks)
}

fn with_spares(peer: &TestPeer) -> MachineHost {
    let (mut host, tasks) = after_long_query(peer);
    build(&mut host, tasks);
    assert_eq!(machines(&mut host).states().len(), 3);
    host
}

/// Gives the host a query, and returns the task that would answer it.
fn begin(host: &mut MachineHost, job: MachineJob) -> ReadTask {
    assert!(host.run(job).is_empty());
    host.take_read_tasks().pop().unwrap()
}

#[test]
fn only_a_long_query_leads_to_spares_and_they_go_when_such_queries_have_ceased() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    // Far more than a short query takes, and far less than one that uses up its fuel.
    machines(&mut host).long_query = Duration::from_millis(10);
    ask(&mut host, &["x"; 100]);
    assert!(host.take_build_tasks().is_empty());
    ask(&mut host, &["x", "loop", "x"]);
    let tasks = host.take_build_tasks();
    build(&mut host, tasks);
    assert_eq!(machines(&mut host).states().len(), 3);
    machines(&mut host).spares_kept = Duration::ZERO;
    host.run(apply(vec![entry(4, "c")]));
    assert_eq!(machines(&mut host).states().len(), 1);
}

#[test]
fn others_are_answered_during_a_long_query_but_its_own_session_waits() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = with_spares(&peer);
    let long = begin(&mut host, queries(3, &[(1, "x")]));
    host.run(apply(vec![entry(4, "c")]));
    assert_eq!(answered(host.run_with_queries(queries(4, &[(2, "x"), (1, "x"), (3, "x")]))), [(2, 4), (3, 4)]);
    assert_eq!(answered(host.finish(long)), [(1, 3), (1, 4)]);
}

#[test]
fn either_of_two_machines_answers_a_whole_batch_while_the_other_is_held_up() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = with_spares(&peer);
    for quick in [0, 1] {
        host.run(queries(3, &[(1, "x"), (2, "x"), (3, "x")]));
        let mut tasks = host.take_read_tasks();
        assert_eq!(answered(host.finish(tasks.remove(quick))), [(1, 3), (2, 3), (3, 3)]);
        assert_eq!(answered(host.finish(tasks.remove(0))), []);
    }
}

#[test]
fn a_lone_machine_takes_no_batch_while_another_may_be_back_at_once() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = with_spares(&peer);
    let _lent = [1, 2].map(|stream| begin(&mut host, queries(3, &[(stream, "x")])));
    for (long_query, taken) in [(Duration::MAX, 1), (Duration::ZERO, 3)] {
        machines(&mut host).long_query = long_query;
        let ReadResult { event, job } = begin(&mut host, queries(3, &[(3, "x"), (4, "x"), (5, "x")])).run();
        assert_eq!(answered(event.into_iter().collect()).len(), taken);
        host.run_with_queries(job.unwrap());
    }
}

#[test]
fn a_spare_goes_on_where_a_query_has_killed_a_machine_which_another_thread_replaces() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = with_spares(&peer);
    let events = host.run_with_queries(queries(3, &[(1, "x"), (2, "panic"), (3, "x")]));
    assert_eq!(answered(events), [(1, 3), (2, 3), (3, 3)]);
    assert_eq!((machines(&mut host).states().len(), host.take_build_tasks().len()), (2, 1));
}

#[test]
fn a_new_spare_gets_the_entries_that_it_has_missed_and_the_queries_that_wait() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let (mut host, tasks) = after_long_query(&peer);
    let _long = begin(&mut host, queries(3, &[(1, "x")]));
    peer.append(vec![entry(4, "c")]);
    host.run(apply(vec![entry(4, "c")]));
    assert!(host.run_with_queries(queries(4, &[(2, "x")])).is_empty());
    assert_eq!(answered(build(&mut host, tasks)), [(2, 4)]);
}

#[test]
fn spares_of_a_state_that_was_replaced_are_dropped() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let (mut host, tasks) = after_long_query(&peer);
    host.run(MachineJob::Unload);
    build(&mut host, tasks);
    assert_eq!(machines(&mut host).states(), []);
}

#[test]
fn larger_states_get_fewer_spares() {
    let peer = TestPeer::with_log(&["a", "b"]);
    for (memory_bytes, spares) in [(MAX_SPARE_BYTES / 2, 2), (MAX_SPARE_BYTES, 1), (MAX_SPARE_BYTES + 1, 0)] {
        let mut host = peer.host(Isolation::Separate);
        ask(&mut host, &["x"]);
        assert_eq!(machines(&mut host).want_spares(memory_bytes), spares);
    }
}

#[test]
fn spares_go_when_the_state_has_outgrown_them() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = with_spares(&peer);
    for (memory_bytes, left) in [(MAX_SPARE_BYTES / 2, 3), (MAX_SPARE_BYTES / 2 + 1, 1)] {
        machines(&mut host).trim_spares(memory_bytes);
        assert_eq!(machines(&mut host).states().len(), left);
    }
}

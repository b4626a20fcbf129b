//! Tests of the query machine.

use super::builds::{answered_at, query_at};
use super::*;
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::backend::images::{MAX_INTERVAL, MAX_SKIPS_IN_A_ROW};
use crate::server::workers::backend::queries::MIN_IDLE_TIME;

/// Far more than a copy takes, and less than a query machine may lag.
const SLOW_RUN: Duration = Duration::from_millis(49);

/// Returns the entry and the hash chain at which the query machine is. It must exist.
fn query_machine_at(host: &mut MachineHost) -> (Index, HashChain) {
    host.query_machine_at().unwrap()
}

fn ask_at(host: &mut MachineHost, index: u64, word: &'static str) -> Result<(), RequestError> {
    let requester = Requester::Client(Ticket(1));
    let wanted = Wanted::Answer(Bytes::from_static(word.as_bytes()));
    let query = Query {
        requester,
        origin: Default::default(),
        client: None,
        claims: Default::default(),
        session: None,
        wanted,
        deadline_ms: 0,
        time: QueryTime::Recent,
    };
    let mut events = host.run_with_queries(MachineJob::Replica(Job::Query(Index(index), vec![query])));
    let Some(MachineEvent::Answered(mut answers)) = events.pop() else { panic!("{events:?}") };
    let answer = answers.remove(0);
    assert_eq!(answer.index, Index(index));
    answer.result.map(|answer| assert!(answer.reply.is_ok()))
}

#[test]
fn the_main_machine_survives_every_query() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    assert_eq!(ask(&mut host, &["x"]), [Ok(())]);
    // Without the log, the main machine could not be rebuilt.
    let last = meta(3).position;
    peer.write(Write { discard_through: Some(last), ..Write::new(WriteToken(2)) });
    assert!(is_fault(&ask(&mut host, &["panic"])[0]));
    assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]));
}

#[test]
fn a_query_that_finds_the_snapshot_missing_has_it_written_again() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotTaken(..)]));
    // Otherwise the query machine would be copied from the main machine.
    host.backend().images.are_disabled = true;
    peer.store.snapshots().remove(PEER).unwrap();

    assert_eq!(ask(&mut host, &["x"]), [Err(RequestError::Overloaded)]);
    assert_eq!(ask(&mut host, &["x"]), [Ok(())]);
}

#[test]
fn the_query_machine_follows_the_main_machine() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(host.query_machine_at().is_none(), "there was no query");
    ask_at(&mut host, 3, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), host.at());

    peer.append(vec![entry(4, "c"), entry(5, "panic"), entry(6, "d")]);
    let events = host.run_with_queries(apply(vec![entry(4, "c"), entry(5, "panic"), entry(6, "d")]));
    let [_, MachineEvent::ApplyFailure(died)] = &events[..] else { panic!("{events:?}") };
    let rulings = Rulings { budget: Budget::Relaxed, rulings: vec![(Index(5), Ruling::Skip(died.fault.clone()))] };
    let entries = vec![entry(5, "panic"), entry(6, "d")];
    host.run(MachineJob::Replica(Job::Apply(Run { entries, rulings })));
    assert_eq!(query_machine_at(&mut host).0, Index(3), "it waits for the next query");
    ask_at(&mut host, 6, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), host.at());
    assert!(is_fault(&ask_at(&mut host, 6, "panic")));
    ask_at(&mut host, 6, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), host.at(), "it is made again");
}

#[test]
fn a_query_machine_that_differs_is_made_again() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    ask_at(&mut host, 3, "x").unwrap();
    peer.append(vec![entry(4, "c")]);
    let run = |word| Run { entries: vec![entry(4, word)], rulings: Rulings::default() };
    let Common { runner: Some(runner), source, .. } = &mut host.common else { panic!() };
    runner.apply(&run("c"), source).unwrap();
    host.backend().query_machines.as_mut().unwrap().applied(&run("another"), 1, Duration::ZERO);
    ask_at(&mut host, 4, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), host.at());
}

#[test]
fn the_query_machine_is_never_far_behind_nor_ahead() {
    static LARGE: [u8; 1 << 20] = [b'c'; 1 << 20];
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    // As for a state that takes long to copy.
    host.backend().images.are_disabled = true;
    ask_at(&mut host, 3, "x").unwrap();
    let before = host.at();
    host.backend().run_time = QueryMachine::MAX_PENDING_TIME / 2;
    host.run_with_queries(apply(vec![entry(4, "c")]));
    assert_eq!(query_machine_at(&mut host), before);
    host.run(apply(vec![entry(5, "c")]));
    let catch_up = host.take_read_tasks().pop().expect("another thread applies the entries again");
    host.finish(catch_up);
    assert_eq!(query_machine_at(&mut host), host.at());

    host.run_with_queries(apply(vec![entry(6, std::str::from_utf8(&LARGE).unwrap())]));
    assert_eq!(query_machine_at(&mut host), host.at(), "large entries do not wait, however few they are");
    host.run(MachineJob::Replica(Job::Rewind(before.0, before.1)));
    assert_eq!(host.query_machine_at(), None, "it was dropped, since it was ahead");
    host.run(apply(vec![entry(4, "d")]));
    host.run(MachineJob::Replica(Job::Rewind(before.0, before.1)));
    ask_at(&mut host, 3, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), before);
}

#[test]
fn slow_commands_run_once_if_an_image_is_cheaper() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    ask_at(&mut host, 3, "x").unwrap();

    for (index, run_time, is_skipped) in [(4, Duration::ZERO, false), (5, SLOW_RUN, true)] {
        host.backend().run_time = run_time;
        host.run(apply(vec![entry(index, "c")]));
        assert!(host.take_read_tasks().is_empty(), "nothing follows the log until a query comes");

        assert_eq!(takes_image_for_query(&mut host, index), is_skipped);
    }
    assert_eq!(host.image_at(), Some(5), "the leader keeps it for a crash");

    // This is too short for the machine to count as idle.
    host.backend().run_time = 8 * SLOW_RUN;
    host.run_with_queries(apply(vec![entry(6, "c")]));
    assert_eq!(query_machine_at(&mut host), host.at(), "a long replay is not left to the next query");
}

#[test]
fn a_follower_keeps_no_image_for_queries_and_sometimes_repeats_slow_commands() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    ask_at(&mut host, 3, "x").unwrap();
    host.backend().run_time = SLOW_RUN;

    for (count, index) in (0..=MAX_SKIPS_IN_A_ROW).zip(4..) {
        let rulings = Rulings { budget: Budget::Relaxed, rulings: Vec::new() };
        host.run(MachineJob::Replica(Job::Apply(Run { entries: vec![entry(index, "c")], rulings })));
        assert_eq!(takes_image_for_query(&mut host, index), count < MAX_SKIPS_IN_A_ROW);
        assert_eq!(host.image_at(), None);
    }
}

/// Has a query answered, and returns whether its machine has caught up through an image.
fn takes_image_for_query(host: &mut MachineHost, index: u64) -> bool {
    host.run(query_at(index));
    let task = host.take_read_tasks().pop().unwrap();
    let has_image = matches!(&task, ReadTask::Batch(batch) if batch.image.is_some());

    assert_eq!(answered_at(&host.finish(task)), Some(Index(index)));
    assert_eq!(query_machine_at(host), host.at());
    has_image
}

#[test]
fn an_idle_query_machine_is_dropped_if_an_image_can_replace_it() {
    let peer = TestPeer::with_log(&["a", "b"]);
    for has_images in [false, true] {
        let mut host = peer.host(Isolation::Separate);
        host.backend().images.are_disabled = !has_images;
        ask_at(&mut host, 3, "x").unwrap();

        host.backend().run_time = MAX_INTERVAL + MIN_IDLE_TIME;
        host.run_with_queries(apply(vec![entry(4, "c")]));
        assert_eq!(host.query_machine_at().is_none(), has_images);

        // The entry is in no log, so a new machine can only come from an image.
        ask_at(&mut host, 4, "x").unwrap();
        assert_eq!(query_machine_at(&mut host), host.at());
    }
}

/// Returns a leader's host at entry 6, whose query machine has just been idle for too long.
fn idle_host(peer: &TestPeer, large_state_bytes: u64) -> MachineHost {
    let mut host = peer.host(Isolation::Separate);
    host.backend().large_state_bytes = large_state_bytes;
    host.backend().run_time = MAX_INTERVAL + MIN_IDLE_TIME;
    // After a slow entry, a leader keeps an image.
    for index in [4, 5] {
        host.run_with_queries(apply(vec![entry(index, "a")]));
    }
    ask_at(&mut host, 5, "x").unwrap();
    host.run_with_queries(apply(vec![entry(6, "a")]));
    assert_eq!(host.query_machine_at(), None);
    host
}

fn has_retired(host: &mut MachineHost) -> bool {
    host.backend().query_machines.as_ref().unwrap().retired.is_some()
}

#[test]
fn the_next_query_of_a_large_state_reuses_the_memory_of_an_idle_query_machine() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = idle_host(&peer, 0);
    host.run_with_queries(apply(vec![entry(7, "a")]));
    assert!(has_retired(&mut host));

    host.run(query_at(7));
    let build = host.take_build_tasks().pop().unwrap();
    assert!(matches!(build, BuildTask::Query { from: MachineSource::ImageOver(..), .. }));
    let events = host.run_with_queries(MachineJob::Built(build.run()));
    assert_eq!(answered_at(&events), Some(Index(7)));
    assert_eq!(query_machine_at(&mut host), host.at());
}

#[test]
fn only_the_leader_of_a_large_state_keeps_an_idle_query_machine() {
    let peer = TestPeer::with_log(&["a", "b"]);
    assert!(!has_retired(&mut idle_host(&peer, u64::MAX)));

    let rulings = Rulings { budget: Budget::Relaxed, rulings: Vec::new() };
    let follow = MachineJob::Replica(Job::Apply(Run { entries: vec![entry(7, "a")], rulings }));
    for job in [follow, MachineJob::Unload] {
        let mut host = idle_host(&peer, 0);
        assert!(has_retired(&mut host));
        host.run(job);
        assert!(!has_retired(&mut host));
    }
}

#[test]
fn an_idle_query_machine_makes_way_once_optional_copies_would_be_refused() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = idle_host(&peer, 0);
    host.run_with_queries(apply(vec![entry(7, "a")]));
    assert!(has_retired(&mut host));

    let used_bytes = host.meter().linear_memory_bytes();
    host.common.source.memory = MemoryGauge::of_meter(used_bytes * 100 / 65, host.meter());
    host.run_with_queries(apply(vec![entry(8, "a")]));
    assert_eq!((has_retired(&mut host), host.image_at()), (false, Some(7)));
}

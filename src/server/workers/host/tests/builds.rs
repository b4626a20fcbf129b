//! Tests of machines that are built on another thread.

use super::*;

/// A host for which every state is large, and that has no images.
fn large_host(peer: &TestPeer) -> MachineHost {
    let mut host = peer.host(Isolation::Separate);
    host.backend().large_state_bytes = 0;
    host.backend().images.are_disabled = true;
    host
}

/// Runs the host's build tasks, and returns the resulting events.
fn build(host: &mut MachineHost) -> Vec<MachineEvent> {
    let tasks = host.take_build_tasks();
    assert!(!tasks.is_empty(), "no machine is to be made");
    tasks.into_iter().flat_map(|task| host.run_without_builds(MachineJob::Built(task.run()))).collect()
}

pub(super) fn query_at(index: u64) -> MachineJob {
    let requester = Requester::Client(Ticket(1));
    let wanted = Wanted::Answer(Bytes::from_static(b"x"));
    MachineJob::Replica(Job::Query(
        Index(index),
        vec![Query {
            requester,
            origin: Default::default(),
            client: None,
            claims: Default::default(),
            session: None,
            wanted,
            deadline_ms: 0,
            time: QueryTime::Recent,
        }],
    ))
}

/// The entry of the state from which the only query was answered.
pub(super) fn answered_at(events: &[MachineEvent]) -> Option<Index> {
    let [.., MachineEvent::Answered(answers)] = events else { return None };
    let [QueryAnswer { index, result: Ok(_), .. }] = &answers[..] else { return None };
    Some(*index)
}

#[test]
fn queries_are_answered_while_the_main_machine_is_rebuilt() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = large_host(&peer);
    assert!(host.run_without_builds(query_at(3)).is_empty());
    assert_eq!(answered_at(&build(&mut host)), Some(Index(3)));

    peer.append(vec![entry(4, "panic"), entry(5, "c")]);
    let events = host.run(apply(vec![entry(4, "panic")]));
    let [MachineEvent::ApplyFailure(died), MachineEvent::Rebuilding] = &events[..] else { panic!("{events:?}") };
    assert_eq!(died.on, Index(4));
    assert_eq!(answered_at(&host.run_without_builds(query_at(3))), Some(Index(3)));
    let rulings = Rulings { budget: Budget::Configured, rulings: vec![(Index(4), Ruling::Skip(died.fault.clone()))] };
    let run = Run { entries: vec![entry(4, "panic"), entry(5, "c")], rulings };
    assert!(host.run(MachineJob::Replica(Job::Apply(run))).is_empty(), "it waits for the machine");
    assert!(host.run_without_builds(query_at(5)).is_empty(), "its client knows of a later entry");
    assert_eq!(answered_at(&host.run_without_builds(query_at(3))), Some(Index(3)));

    let events = build(&mut host);
    let [MachineEvent::Started, MachineEvent::Applied(applied), _] = &events[..] else { panic!("{events:?}") };
    assert_eq!((applied.len(), answered_at(&events)), (2, Some(Index(5))));
}

#[test]
fn a_rebuild_of_a_small_state_is_reported_if_its_replay_outlasts_an_election() {
    for (run_ms, is_reported) in [(400, false), (600, true)] {
        let peer = TestPeer::with_log(&["a", "b"]);
        let mut host = peer.host(Isolation::Separate).with_election_timeout(Duration::from_millis(500));
        host.backend().images.are_disabled = true;
        host.backend().run_time = Duration::from_millis(run_ms);
        peer.append(vec![entry(4, "c"), entry(5, "panic")]);
        host.run(apply(vec![entry(4, "c")]));

        let events = host.run(apply(vec![entry(5, "panic")]));
        assert_eq!(events.iter().any(|event| matches!(event, MachineEvent::Rebuilding)), is_reported, "{events:?}");
    }
}

#[test]
fn the_access_list_is_read_before_there_is_a_query_machine() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = large_host(&peer);
    let requester = Requester::Client(Ticket(1));
    let query = Query {
        requester,
        origin: Default::default(),
        client: None,
        claims: Default::default(),
        session: None,
        wanted: Wanted::Access,
        deadline_ms: 0,
        time: QueryTime::Recent,
    };
    let events = host.run(MachineJob::Replica(Job::Query(Index(3), vec![query])));
    assert_eq!(answered_at(&events), Some(Index(3)), "a backup begins with this");
    assert!(host.take_build_tasks().is_empty());
}

#[test]
fn the_entry_that_has_killed_the_machine_is_reported_before_the_rebuild() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = large_host(&peer);
    let entries = [entry(4, "c"), entry(5, "panic"), entry(6, "d")];
    peer.append(entries.to_vec());
    let events = host.run(apply(entries.to_vec()));
    let [MachineEvent::Applied(applied), MachineEvent::ApplyFailure(died), MachineEvent::Rebuilding] = &events[..]
    else {
        panic!("{events:?}")
    };
    assert_eq!((applied.len(), died.on), (1, Index(5)));
    assert!(matches!(build(&mut host)[..], [MachineEvent::Started]));
    assert_eq!(host.at(), (Index(4), applied[0].chain));
}

#[test]
fn a_rewound_state_is_not_read_while_the_machine_is_rebuilt() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = large_host(&peer);
    let before = host.at();
    host.run_without_builds(query_at(3));
    build(&mut host);
    peer.append(vec![entry(4, "c"), entry(5, "panic")]);
    host.run(apply(vec![entry(4, "c")]));
    host.run(apply(vec![entry(5, "panic")]));
    assert!(host.run(MachineJob::Replica(Job::Rewind(before.0, before.1))).is_empty());
    assert!(host.run_without_builds(query_at(3)).is_empty(), "the query machine may have applied entry 4");
    assert!(matches!(build(&mut host)[..], [MachineEvent::Started]));
    assert_eq!(answered_at(&build(&mut host)), Some(Index(3)));
}

#[test]
fn queries_that_have_begun_or_wait_are_declined_once_a_rewind_is_queued_behind_a_rebuild() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = large_host(&peer);
    let (index, chain) = host.at();
    host.run_without_builds(query_at(3));
    build(&mut host);
    peer.append(vec![entry(4, "panic")]);
    host.run(apply(vec![entry(4, "panic")]));
    host.run(query_at(3));
    let running = host.take_read_tasks().remove(0);
    host.run(query_at(3));
    let mut events = host.run(MachineJob::Replica(Job::Rewind(index, chain)));
    events.extend(host.finish(running));
    assert!(
        matches!(events[..], [MachineEvent::Declined(_), MachineEvent::Declined(_), MachineEvent::Started]),
        "{events:?}"
    );
}

#[test]
fn the_main_machine_goes_on_while_the_query_machine_is_made() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = large_host(&peer);
    assert!(host.run_without_builds(query_at(3)).is_empty());
    let entries: Vec<_> = (4..=200).map(|index| entry(index, "c")).collect();
    peer.append(entries.clone());
    assert!(matches!(host.run(apply(entries))[..], [MachineEvent::Applied(_)]));
    assert!(host.run_without_builds(query_at(200)).is_empty());
    let events = build(&mut host);
    let [MachineEvent::Answered(answers)] = &events[..] else { panic!("{events:?}") };
    assert!(answers.iter().all(|answer| answer.index == Index(200) && answer.result.is_ok()) && answers.len() == 2);
    assert_eq!(answered_at(&host.run_without_builds(query_at(200))), Some(Index(200)));
}

#[test]
fn a_query_machine_that_has_missed_too_much_catches_up_from_the_log() {
    static LARGE: [u8; 1 << 20] = [b'c'; 1 << 20];
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = large_host(&peer);
    host.run(query_at(3));
    for index in (4..).take(QueryMachine::MAX_MISSED_BYTES / LARGE.len() + 2) {
        let entries = vec![entry(index, std::str::from_utf8(&LARGE).unwrap())];
        peer.append(entries.clone());
        host.run(apply(entries));
    }

    assert!(build(&mut host).is_empty());
    assert_eq!(answered_at(&build(&mut host)), Some(host.at().0));
}

#[test]
fn the_query_machine_of_a_small_state_is_built_on_another_thread_too() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(host.run_without_builds(query_at(3)).is_empty());
    assert_eq!(answered_at(&build(&mut host)), Some(Index(3)));
}

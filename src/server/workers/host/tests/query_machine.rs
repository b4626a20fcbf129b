//! Tests of the query machine.

use super::*;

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
    host.backend().capturer.forbid();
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
    let events = host.run(apply(vec![entry(4, "c"), entry(5, "panic"), entry(6, "d")]));
    let [_, MachineEvent::ApplyFailure(died)] = &events[..] else { panic!("{events:?}") };
    let rulings = Rulings { budget: Budget::Relaxed, rulings: vec![(Index(5), Ruling::Skip(died.fault.clone()))] };
    let entries = vec![entry(5, "panic"), entry(6, "d")];
    host.run(MachineJob::Replica(Job::Apply(Run { entries, rulings })));
    assert_eq!(query_machine_at(&mut host).0, Index(3), "it waits for the next query");
    ask_at(&mut host, 6, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), host.at());
    assert!(is_fault(&ask_at(&mut host, 6, "panic")));
    ask_at(&mut host, 6, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), host.at(), "it is made again with the same rulings");
}

#[test]
fn a_query_machine_that_differs_is_made_again() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    ask_at(&mut host, 3, "x").unwrap();
    peer.append(vec![entry(4, "c")]);
    let run = |word| Run { entries: vec![entry(4, word)], rulings: Rulings::default() };
    let Common { runner: Some(runner), source, .. } = &mut host.common else { panic!() };
    let Runtime::Backend(BackendHost { query_machines: Some(machines), .. }) = &mut host.runtime else { panic!() };
    runner.apply(&run("c"), source).unwrap();
    machines.applied(&run("another"), 1, runner.at(), false, source).unwrap();
    ask_at(&mut host, 4, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), host.at());
}

#[test]
fn the_query_machine_is_never_far_behind_nor_ahead() {
    static LARGE: [u8; 1 << 20] = [b'c'; 1 << 20];
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    ask_at(&mut host, 3, "x").unwrap();
    let before = host.at();
    let last = 3 + QueryMachine::MAX_PENDING as u64;
    host.run(apply((4..last).map(|index| entry(index, "c")).collect()));
    assert_eq!(query_machine_at(&mut host), before);
    host.run(apply(vec![entry(last, "c")]));
    assert_eq!(query_machine_at(&mut host), host.at());
    host.run(apply(vec![entry(last + 1, std::str::from_utf8(&LARGE).unwrap())]));
    assert_eq!(query_machine_at(&mut host), host.at(), "large entries do not wait, however few they are");
    host.run(MachineJob::Replica(Job::Rewind(before.0, before.1)));
    assert_eq!(host.query_machine_at(), None, "it was dropped, since it was ahead");
    host.run(apply(vec![entry(4, "d")]));
    host.run(MachineJob::Replica(Job::Rewind(before.0, before.1)));
    ask_at(&mut host, 3, "x").unwrap();
    assert_eq!(query_machine_at(&mut host), before);
}

#[test]
fn an_idle_query_machine_is_dropped_if_it_can_be_copied_quickly() {
    let peer = TestPeer::with_log(&["a", "b"]);
    for can_copy in [false, true] {
        let mut host = peer.host(Isolation::Separate);
        ask_at(&mut host, 3, "x").unwrap();
        if can_copy {
            host.backend().capturer.allow(Duration::ZERO);
        }
        let last = 3 + QueryMachine::MAX_IDLE_ENTRIES as u64;
        host.run(apply((4..=last).map(|index| entry(index, "c")).collect()));
        assert_eq!(query_machine_at(&mut host), host.at(), "it is kept so far");
        host.run(apply(vec![entry(last + 1, "c")]));
        assert_eq!(host.query_machine_at().is_none(), can_copy);
        // These entries are in no log: the machine can only be copied from the main machine.
        ask_at(&mut host, last + 1, "x").unwrap();
        assert_eq!(query_machine_at(&mut host), host.at());
        host.run(apply((last + 2..last + 99).map(|index| entry(index, "c")).collect()));
        assert_eq!(query_machine_at(&mut host), host.at(), "the copy comes to the same hash chain");
    }
}

//! Tests of missing or damaged states, and of the snapshots that replace them.

use std::fs::{self, File};
use std::path::Path;

use super::*;
use crate::store::{Scrub, SnapshotIdentity};

/// A capacity whose bytes are nowhere else in the database.
const CAPACITY: u32 = 0x0506_0708;

/// The files of a leader's snapshots at entries 4 and 6, and its state at the last one.
struct Leader {
    snapshots: [(SnapshotIdentity, Vec<u8>); 2],
    last: ((Index, HashChain), Vec<u8>),
}

impl Leader {
    fn new() -> Self {
        let leader = TestPeer::with_seats();
        let mut host = leader.seats_host();
        let mut calls = calls();
        calls[0] = call(2, "set-capacity", &[text("a"), Value::U32(CAPACITY)]);
        let snapshots = [(4, &calls[..3]), (6, &calls[3..])].map(|(index, calls)| {
            leader.call(&mut host, calls);
            let task = begin(&mut host, index);
            end(&mut host, task);
            let (mut file, identity) = leader.store.snapshots().open_raw(PEER, meta(index).position).unwrap();
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).unwrap();
            (identity, bytes)
        });
        Self { snapshots, last: (host.at(), contents(&mut host)) }
    }

    /// Gives a peer a snapshot, and restores its machine from it.
    fn send(&self, number: usize, peer: &TestPeer, host: &mut MachineHost) -> Vec<MachineEvent> {
        let (identity, bytes) = &self.snapshots[number];
        let mut receiver = peer.store.snapshots().receive(PEER, *identity).unwrap();
        receiver.write(bytes).unwrap();
        receiver.finish().unwrap();
        host.run(MachineJob::Replica(Job::Restore(meta(identity.position.index.0))))
    }
}

/// Changes the capacity in a peer's file.
fn damage(peer: &TestPeer) {
    let path = peer.state_dir().join("state.redb");
    let mut bytes = fs::read(&path).unwrap();
    let capacity = u64::from(CAPACITY).to_be_bytes();
    while let Some(at) = bytes.windows(capacity.len()).position(|found| found == capacity) {
        bytes[at] = 1;
    }
    fs::write(&path, bytes).unwrap();
}

fn scrub(peer: &TestPeer) {
    let mut scrub = Scrub::begin(peer.store.snapshots()).unwrap();
    while scrub.step().is_some() {}
}

fn query() -> Query {
    let wanted = Wanted::Answer(Seats::default().call("free", &[text("a")]));
    Query {
        requester: Requester::Client(Ticket(1)),
        origin: Default::default(),
        client: None,
        claims: Default::default(),
        session: None,
        wanted,
        deadline_ms: 0,
        time: QueryTime::Recent,
    }
}

#[test]
fn a_state_that_is_missing_or_damaged_at_the_start_is_replaced_by_the_leaders() {
    type Damage = fn(&Path);
    let leader = Leader::new();
    let damages: [(Damage, &str); 4] = [
        (|path| fs::remove_file(path).unwrap(), "state.redb is missing"),
        (|path| fs::write(path, "").unwrap(), "it is empty"),
        (|path| fs::write(path, [7; 9_999]).unwrap(), "state.redb"),
        (
            |path| {
                let file = File::options().write(true).open(path).unwrap();
                file.set_len(file.metadata().unwrap().len() / 2).unwrap();
            },
            "state.redb",
        ),
    ];
    for (damage, reason) in damages {
        let peer = TestPeer::with_seats();
        let mut host = peer.seats_host();
        leader.send(0, &peer, &mut host);
        assert_eq!(host.at().0, Index(4));
        drop(host);
        damage(&peer.state_dir().join("state.redb"));

        let mut host = peer.new_host(Isolation::Separate);
        let events = host.run(MachineJob::Start(Some(meta(4))));
        assert!(matches!(&events[..], [MachineEvent::StateLost(found)] if found.contains(reason)), "{events:?}");
        assert!(host.run(MachineJob::Replica(Job::Query(Index(4), vec![query()]))).is_empty());
        let events = leader.send(1, &peer, &mut host);
        assert!(events.iter().any(|event| matches!(event, MachineEvent::Declined(_))), "{events:?}");
        assert!(events.iter().any(|event| matches!(event, MachineEvent::Restored { .. })), "{events:?}");
        assert_eq!((host.at(), contents(&mut host)), leader.last);
        assert_eq!(peer.files(), STATE_FILES);
    }
}

#[test]
fn damage_that_a_call_meets_takes_the_machine_until_there_is_another_state() {
    let leader = Leader::new();
    for is_query in [false, true] {
        let peer = TestPeer::with_seats();
        let mut host = peer.seats_host();
        leader.send(0, &peer, &mut host);

        let events = if is_query {
            host.run(MachineJob::Replica(Job::Query(Index::ZERO, vec![query()])));
            damage(&peer);
            scrub(&peer);
            let Some(MachineEvent::Answered(answers)) = host.take_read_tasks().remove(0).run().event else {
                panic!("it is answered")
            };
            assert!(matches!(answers[0].result, Err(RequestError::Quarantined)), "{answers:?}");
            host.run(MachineJob::CheckDamage)
        } else {
            host.run(MachineJob::Unload);
            damage(&peer);
            host.run(apply(vec![call(5, "hold", &[text("a"), Value::U32(1)])]))
        };
        assert!(matches!(&events[..], [MachineEvent::StateLost(found)] if found.contains("checksum")), "{events:?}");
        leader.send(1, &peer, &mut host);
        assert_eq!((host.at(), contents(&mut host)), leader.last);
    }
}

#[test]
fn a_commit_that_is_under_way_when_the_state_is_lost_becomes_no_snapshot() {
    let leader = Leader::new();
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    leader.send(0, &peer, &mut host);
    let task = begin(&mut host, 4);
    let committed = task.run();
    let Runtime::Service(service) = &mut host.runtime else { panic!("it runs a backend") };
    service.lose_state(&mut host.common, "a test".to_owned());
    let events = host.run(committed);
    assert!(matches!(events[..], [MachineEvent::StateLost(_), MachineEvent::SnapshotDeclined]), "{events:?}");
    leader.send(1, &peer, &mut host);
    assert_eq!((host.at(), contents(&mut host)), leader.last);
}

#[test]
fn an_unloaded_machine_loses_a_state_that_the_scrub_finds_damaged() {
    let (leader, peer) = (Leader::new(), TestPeer::with_seats());
    let mut host = peer.seats_host();
    leader.send(0, &peer, &mut host);
    host.run(MachineJob::Unload);
    assert!(host.run(MachineJob::CheckDamage).is_empty());
    damage(&peer);
    scrub(&peer);
    assert!(matches!(host.run(MachineJob::CheckDamage)[..], [MachineEvent::StateLost(_)]));
    assert!(host.run(MachineJob::CheckDamage).is_empty());
    leader.send(1, &peer, &mut host);
    assert!(host.run(MachineJob::CheckDamage).is_empty());
    assert_eq!((host.at(), contents(&mut host)), leader.last);
}

#[test]
fn a_damaged_state_is_rebuilt_from_the_log_before_the_first_snapshot() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    peer.call(&mut host, &calls());
    let before = (host.at(), contents(&mut host));
    File::options().write(true).open(peer.state_dir().join("state.redb")).unwrap().set_len(4096).unwrap();
    scrub(&peer);
    assert!(host.run(MachineJob::CheckDamage).is_empty());
    host.run(MachineJob::Replica(Job::Query(Index::ZERO, Vec::new())));
    assert_eq!((host.at(), contents(&mut host)), before);
    assert_eq!(peer.store.snapshots().damage(PEER), None);
}

#[test]
fn a_snapshot_that_cannot_be_imported_is_a_lost_state() {
    let (leader, peer) = (Leader::new(), TestPeer::with_seats());
    let (mut host, snapshots) = (peer.seats_host(), peer.store.snapshots());
    let (identity, bytes) = &leader.snapshots[0];
    let mut receiver = snapshots.receive(PEER, *identity).unwrap();
    receiver.write(bytes).unwrap();
    receiver.finish().unwrap();
    // Its checksums are valid, but its last entries are missing.
    let mut whole = snapshots.open(PEER, identity.position).unwrap();
    let mut writer = snapshots.create(PEER, whole.header()).unwrap();
    writer.write(&whole.next().unwrap().unwrap()[..20]).unwrap();
    writer.finish().unwrap();

    let events = host.run(MachineJob::Replica(Job::Restore(meta(4))));
    assert!(matches!(&events[..], [MachineEvent::StateLost(found)] if found.contains("ends too early")), "{events:?}");
    assert!(snapshots.open_raw(PEER, identity.position).is_err(), "it is not passed on");
    leader.send(1, &peer, &mut host);
    assert_eq!((host.at(), contents(&mut host)), leader.last);
}

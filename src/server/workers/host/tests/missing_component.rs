//! Tests of machines whose component is missing.

use super::*;
use crate::store::Components;

impl TestPeer {
    /// Returns a host after a restart of the node, which has loaded no component yet.
    fn restarted_host(&self) -> MachineHost {
        let wasm = Wasm::in_process(cache_dir()).unwrap();
        let registry = Arc::new(ComponentRegistry::new(wasm, self.store.components()));
        MachineHost::new(PEER, self.genesis.clone(), registry, self.store.clone(), Isolation::Separate)
    }

    fn remove_component(&self) {
        self.store.components().remove(self.genesis.component).unwrap();
    }

    fn restore_component(&self) {
        self.store.components().put(self.genesis.component, HOSTILE).unwrap();
    }

    fn entries(&self) -> Vec<Entry> {
        let all = LogRead { purpose: LogReadPurpose::Apply, from: Index(1), to: Index(3), max_bytes: usize::MAX };
        self.store.read(PEER, &all).unwrap()
    }
}

fn query(number: u64) -> Query {
    let requester = Requester::Client(Ticket(number));
    let wanted = Wanted::Answer(Bytes::from_static(b"a"));
    Query {
        requester,
        origin: Default::default(),
        client: None,
        claims: Default::default(),
        session: None,
        wanted,
        deadline_ms: 0,
        time: QueryTime::Recent,
    }
}

fn missing(events: &[MachineEvent]) -> &MissingComponent {
    let [MachineEvent::MissingComponent(missing)] = events else { panic!("{events:?}") };
    missing
}

#[test]
fn jobs_wait_for_a_missing_component() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let expected = peer.host(Isolation::Shared).at();
    peer.remove_component();
    let mut host = peer.restarted_host();
    let events = host.run(MachineJob::Start(None));
    assert_eq!(missing(&events).component, peer.genesis.component);
    assert!(missing(&events).reason.contains("there is no component"), "{events:?}");
    assert!(host.run(apply(peer.entries())).is_empty());
    assert!(host.run(MachineJob::Replica(Job::Query(Index(3), vec![query(1)]))).is_empty());
    missing(&host.run(MachineJob::RetryStart));

    peer.restore_component();
    let events = host.run_with_queries(MachineJob::RetryStart);
    let [MachineEvent::Started, MachineEvent::Applied(_), MachineEvent::Answered(_)] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(host.at(), expected);
    assert!(host.run(MachineJob::RetryStart).is_empty(), "the machine is made only once");
    peer.append(vec![entry(4, "c")]);
    assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]));
}

#[test]
fn a_damaged_component_counts_as_missing() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let path = Components::path_in(&peer.dir.path().join("log"), peer.genesis.component);
    std::fs::write(path, b"damaged").unwrap();
    let events = peer.restarted_host().run(MachineJob::Start(None));
    assert!(missing(&events).reason.contains("is damaged"), "{events:?}");
}

#[test]
fn a_restored_snapshot_replaces_the_waiting_jobs() {
    let peer = TestPeer::with_log(&["a", "b"]);
    assert!(matches!(take_snapshot_at(&mut peer.host(Isolation::Shared), 3)[..], [MachineEvent::SnapshotTaken(..)]));
    peer.remove_component();
    let mut host = peer.restarted_host();
    missing(&host.run(MachineJob::Start(None)));
    assert!(host.run(apply(peer.entries())).is_empty());
    assert!(host.run(MachineJob::Replica(Job::Query(Index(3), vec![query(1), query(2)]))).is_empty());
    peer.restore_component();
    let events = host.run(MachineJob::Replica(Job::Restore(meta(3))));
    let [MachineEvent::Declined(declined), MachineEvent::Restored { .. }] = &events[..] else { panic!("{events:?}") };
    assert_eq!(*declined, [query(1), query(2)]);
    assert_eq!(host.at().0, Index(3));
    assert!(host.run(MachineJob::RetryStart).is_empty(), "no job waits any more");
}

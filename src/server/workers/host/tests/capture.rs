//! Tests of captured states.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use super::*;
use crate::access::Callers;
use crate::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, Budget, Event, Fault, Key, Moment,
    NoOtherBackends, Origin, StartError, StateReader, Stream,
};
use crate::server::workers::backend::capture::{
    Capturer, MAX_CAPTURED, MAX_CAPTURED_BYTES, MAX_IN_A_ROW, MAX_READ_TIME,
};
use crate::server::workers::backend::reproducibility::Reproducibility;
use crate::server::workers::backend::snapshot::StateSource;

impl SnapshotTask {
    fn is_captured(&self) -> bool {
        matches!(self, Self::Write(task) if matches!(task.state, StateSource::Captured(_)))
    }
}

/// Returns a host that may capture its state, and has applied three entries.
fn capturing_host(peer: &TestPeer) -> MachineHost {
    let mut host = peer.host(Isolation::Separate);
    // Otherwise its first snapshot would be audited.
    *host.backend().reproducibility = Reproducibility::default();
    host.backend().capturer.allow(Duration::ZERO);
    host
}

fn begin(host: &mut MachineHost, index: u64) -> SnapshotTask {
    assert!(host.run(MachineJob::Replica(Job::Snapshot(meta(index)))).is_empty());
    host.take_snapshot_task().unwrap()
}

fn is_taken(events: &[MachineEvent], index: u64) -> bool {
    matches!(events, [MachineEvent::SnapshotTaken(taken, _)] if *taken == meta(index))
}

/// Applies each entry and takes a snapshot after it. Returns which of the snapshots were captured.
fn snapshots(peer: &TestPeer, host: &mut MachineHost, indices: RangeInclusive<u64>) -> Vec<bool> {
    let take = |index| {
        peer.append(vec![entry(index, "more")]);
        assert!(matches!(host.run(apply(vec![entry(index, "more")]))[..], [MachineEvent::Applied(_)]));
        let task = begin(host, index);
        let is_captured = task.is_captured();
        let events = host.run(task.run());
        assert!(is_taken(&events, index), "{events:?}");
        is_captured
    };
    indices.map(take).collect()
}

#[test]
fn most_snapshots_of_a_small_state_are_captured() {
    let mut peer = TestPeer::with_log(&["a", "b"]);
    peer.genesis.config = Bytes::from_static(b"chunk 10");
    let mut host = peer.host(Isolation::Separate);
    let mut expected = vec![false, false];
    expected.extend([true; MAX_IN_A_ROW as usize]);
    expected.extend([false, true]);
    // The first snapshot is built from the log alone, so it does not prove that a restored machine reaches the same
    // state.
    let last = 3 + expected.len() as u64;
    let found = snapshots(&peer, &mut host, 4..=last);
    assert_eq!(found, expected, "{:?}", host.backend().capturer.read_time());
}

#[test]
fn the_snapshot_after_a_new_kind_of_command_is_made_from_the_log() {
    let peer = TestPeer::with_log(&["a", "b"]);
    assert_eq!(snapshots(&peer, &mut capturing_host(&peer), 4..=4), [false]);
}

#[test]
fn a_captured_state_is_that_of_its_entry() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = capturing_host(&peer);
    let chain = host.at().1;
    let task = begin(&mut host, 3);
    assert!(task.is_captured());
    // Neither later entries nor those in the log matter.
    assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]));
    peer.append(vec![entry(4, "another")]);
    assert!(is_taken(&host.run(task.run()), 3));
    let restored = peer.new_host(Isolation::Separate).run(MachineJob::Start(Some(meta(3))));
    assert!(
        matches!(&restored[..], [MachineEvent::Restored { chain: restored, .. }] if *restored == chain),
        "{restored:?}"
    );

    // A snapshot built from that one and the log reaches a different hash chain. After that, nothing is captured.
    host.backend().capturer.allow(Duration::MAX);
    let events = take_snapshot_at(&mut host, 4);
    assert!(matches!(&events[..], [.., MachineEvent::Defect(Some(_)), MachineEvent::SnapshotDeclined]), "{events:?}");
    assert_eq!(host.backend().capturer.read_time(), None);
}

#[test]
fn a_state_that_is_slow_to_read_is_not_captured_again() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = capturing_host(&peer);
    for (read_time, is_captured) in [(MAX_READ_TIME, true), (MAX_READ_TIME + Duration::from_nanos(1), false)] {
        host.backend().capturer.allow(read_time);
        assert_eq!(begin(&mut host, 3).is_captured(), is_captured, "{read_time:?}");
    }
}

#[test]
fn after_a_restore_the_next_snapshot_is_made_from_the_log() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = capturing_host(&peer);
    let task = begin(&mut host, 3);
    assert!(is_taken(&host.run(task.run()), 3));
    assert!(matches!(host.run(MachineJob::Replica(Job::Restore(meta(3))))[..], [MachineEvent::Restored { .. }]));
    assert_eq!(snapshots(&peer, &mut host, 4..=4), [false]);
}

#[test]
fn a_machine_that_dies_while_it_is_captured_is_rebuilt() {
    let mut peer = TestPeer::with_log(&["a", "b"]);
    // Empty chunks violate the contract.
    peer.genesis.config = Bytes::from_static(b"chunk 0");
    let mut host = capturing_host(&peer);
    let before = host.at();
    let task = begin(&mut host, 3);
    assert!(!task.is_captured());
    assert_eq!(host.at(), before);
    assert!(matches!(host.run(task.run())[..], [MachineEvent::SnapshotFailed(_)]));
    assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]), "the machine goes on");
    assert_eq!(host.backend().capturer.read_time(), None, "it is not captured again");
}

#[test]
fn captured_states_are_limited() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let budget = CaptureBudget::new();
    let new_host = |_| {
        let mut host = capturing_host(&peer);
        host.backend().capturer = Capturer::new(budget.clone());
        host.backend().capturer.allow(Duration::ZERO);
        host
    };
    let mut hosts: Vec<MachineHost> = (0..=MAX_CAPTURED).map(new_host).collect();
    let mut tasks: Vec<SnapshotTask> = hosts.iter_mut().map(|host| begin(host, 3)).collect();
    let found: Vec<bool> = tasks.iter().map(|task| task.is_captured()).collect();
    assert_eq!(found, [[true; MAX_CAPTURED].as_slice(), &[false]].concat());
    drop(tasks.remove(0).run());
    assert!(begin(hosts.last_mut().unwrap(), 3).is_captured(), "one of the captured states was written");
}

#[test]
fn a_large_state_is_not_captured_but_a_small_one_with_many_events_is() {
    let genesis = Genesis {
        cluster: ClusterId(1),
        component: Digest::of(b"large"),
        config: Bytes::new(),
        settings: Settings::default(),
    };
    let mut capturer = Capturer::new(CaptureBudget::new());
    let max_chunks = MAX_CAPTURED_BYTES / CHUNK.len();
    for (chunks, is_captured) in [(max_chunks - 1, true), (max_chunks + 1, false)] {
        let mut machine = Machine::start(genesis.clone(), &Large(chunks)).unwrap();
        let entries: Vec<_> = (1..=max_chunks as u64).map(|index| entry(index, "emit")).collect();
        machine.apply(&entries, &Rulings::default(), &mut NoOtherBackends).unwrap();
        assert!(machine.event_bytes() >= MAX_CAPTURED_BYTES);

        capturer.allow(Duration::ZERO);
        let captured = capturer.capture(&mut machine, &meta(3)).unwrap();
        assert_eq!(captured.is_some(), is_captured);
        assert_eq!(capturer.read_time().is_some(), is_captured);
    }
}

/// A backend whose state has this many chunks. Each command emits one.
#[derive(Clone, Copy)]
struct Large(usize);

static CHUNK: [u8; 64 << 10] = [7; 64 << 10];

impl BackendFactory for Large {
    fn init(&self, _at: Moment, _config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(*self))
    }

    fn restore(
        &self,
        at: Moment,
        _origin: &Origin,
        _chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError> {
        self.init(at, &[])
    }
}

impl Backend for Large {
    fn version(&mut self) -> Result<String, Fault> {
        Ok("large 1".to_owned())
    }

    fn streams(&self) -> &[Stream] {
        static STREAMS: LazyLock<[Stream; 1]> = LazyLock::new(|| {
            [Stream { name: "a".into(), readers: Callers::Users, is_table: false, format: Bytes::new() }]
        });
        &*STREAMS
    }

    fn take_events(&mut self, _index: u64) -> Vec<Event> {
        vec![Event { stream: "a".into(), data: Bytes::from_static(&CHUNK) }]
    }

    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        Ok(vec![BackendOutcome { reply: Ok(Bytes::new()), changed: Vec::new() }; commands.len()])
    }

    fn query(&mut self, _at: Moment, _request: &[u8]) -> Result<BackendAnswer, Fault> {
        Err(Fault::Host("the test has no queries".to_owned()))
    }

    fn expire_session(&mut self, _at: Moment, _session: u64) -> Result<Vec<Key>, Fault> {
        Ok(Vec::new())
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        Ok(Box::new(std::iter::repeat_n(Bytes::from_static(&CHUNK), self.0)))
    }
}

//! Tests of a backend on a node that is short of memory. The limit counts only the backend, so the memory of the test
//! process does not matter.

use super::builds::{answered_at, query_at};
use super::images::{due_renewal, make_exact};
use super::*;
use crate::client::kv_api::KvCommand;
use crate::codec;
use crate::protocol::NodeRefusal;
use crate::raft::Upgrade;
use crate::server::workers::backend::images::MAX_INTERVAL;
use crate::server::workers::backend::query_machines::QueryMachines;

const KV: &[u8] = include_bytes!("../../../../../guests/dist/kv.wasm");
const KEYS: u8 = 12;
/// The encoded query for a key.
const GET: &str = "\0\x01a";

/// A key-value backend, and the end of its log.
struct Bench {
    peer: TestPeer,
    host: MachineHost,
    last: u64,
}

impl Bench {
    fn new() -> Self {
        let peer = TestPeer::with_log(&["a", "b"]).with_component(KV);
        Self { host: peer.host(Isolation::Separate), peer, last: 3 }
    }

    fn filled() -> Self {
        let mut bench = Self::new();
        bench.fill();
        bench
    }

    fn set_room(&mut self, has_room: bool) {
        self.host.common.source.memory = MemoryGauge::of_meter(if has_room { 0 } else { 1 }, self.host.meter());
    }

    fn fill(&mut self) -> Vec<MachineEvent> {
        self.write_each_key(|key| KvCommand::Put { key, value: vec![7; 500_000] })
    }

    fn clear(&mut self) -> Vec<MachineEvent> {
        self.write_each_key(|key| KvCommand::Delete { key })
    }

    fn write_each_key(&mut self, command: impl Fn(Vec<u8>) -> KvCommand) -> Vec<MachineEvent> {
        let mut entries = Vec::new();
        for key in 0..KEYS {
            self.last += 1;
            let data = codec::encode(&command(vec![key])).into();
            entries.push(Entry { payload: Payload::Data(Command::Write { data }.encode()), ..entry(self.last, "") });
        }
        self.peer.append(entries.clone());
        self.host.run(apply(entries))
    }

    fn take_snapshot(&mut self) {
        let events = take_snapshot_at(&mut self.host, self.last);
        assert!(matches!(events[..], [MachineEvent::SnapshotTaken(..)]), "{events:?}");
    }

    fn memory_bytes(&self) -> u64 {
        self.host.meter().linear_memory_bytes()
    }

    fn query_machines(&mut self) -> &mut QueryMachines {
        self.host.backend().query_machines.as_mut().unwrap()
    }

    fn keeps_query_machine(&mut self) -> bool {
        self.host.run(MachineJob::Shrink);
        self.host.common.drop_image();
        self.memory_bytes() > self.host.common.memory_bytes()
    }
}

#[test]
fn a_machine_that_outgrows_the_node_waits_and_then_has_the_same_outcomes() {
    let mut bench = Bench::new();
    bench.set_room(false);
    assert!(matches!(bench.fill()[..], [MachineEvent::Applied(_), MachineEvent::LacksMemory(_)]));
    assert_eq!(bench.memory_bytes(), 0);
    assert!(bench.clear().is_empty());
    assert!(matches!(bench.host.run(MachineJob::RetryStart)[..], [MachineEvent::LacksMemory(_)]));

    bench.set_room(true);
    assert!(matches!(bench.host.run(MachineJob::RetryStart)[..], [MachineEvent::Started, MachineEvent::Applied(_)]));
    let mut unlimited = Bench::filled();
    unlimited.clear();
    assert_eq!(bench.host.at(), unlimited.host.at());
}

#[test]
fn a_snapshot_is_restored_only_once_it_fits() {
    let mut bench = Bench::filled();
    bench.take_snapshot();
    bench.set_room(false);
    assert!(matches!(bench.host.run(MachineJob::Start(Some(meta(bench.last))))[..], [MachineEvent::LacksMemory(_)]));
    assert_eq!(bench.memory_bytes(), 0);
    bench.set_room(true);
    assert!(matches!(bench.host.run(MachineJob::RetryStart)[..], [MachineEvent::Restored { .. }]));
}

#[test]
fn a_job_waits_for_an_idle_machine_that_no_longer_fits() {
    let mut bench = Bench::filled();
    bench.host.run(MachineJob::Unload);
    bench.set_room(false);
    assert!(matches!(bench.clear()[..], [MachineEvent::LacksMemory(_)]));
    bench.set_room(true);
    assert!(matches!(bench.host.run(MachineJob::RetryStart)[..], [MachineEvent::Started, MachineEvent::Applied(_)]));
}

#[test]
fn an_image_is_counted_and_goes_first() {
    let mut bench = Bench::filled();
    let main_bytes = bench.memory_bytes();
    bench.clear();
    assert_eq!(bench.memory_bytes(), 2 * main_bytes);

    bench.host.common.source.memory.set_low(true);
    bench.clear();
    assert_eq!(bench.memory_bytes(), main_bytes);
}

#[test]
fn a_leader_takes_an_image_again_as_soon_as_a_shortage_has_passed() {
    let mut bench = Bench::filled();
    bench.set_room(false);
    bench.clear();
    assert_eq!(bench.host.image_at(), None);

    bench.host.common.source.memory = MemoryGauge::of_meter(1 << 40, bench.host.meter());
    // The event loop does this at each tick.
    bench.host.common.source.memory.measure();
    bench.clear();
    assert!(bench.host.image_at().is_some());
}

#[test]
fn a_query_machine_is_not_renewed_from_an_image_that_it_has_outgrown() {
    let mut bench = Bench::filled();
    bench.last += 1;
    make_exact(&bench.peer, &mut bench.host, bench.last);
    assert!(bench.host.image_at().is_some());

    bench.write_each_key(|key| KvCommand::Put { key, value: vec![7; 900_000] });
    assert_eq!(due_renewal(&mut bench.host).map(|image| image.index()), Some(Index(bench.last)));
}

#[test]
fn the_last_good_copy_is_not_written_without_room_for_an_image() {
    let mut bench = Bench::filled();
    bench.take_snapshot();
    bench.clear();
    let at = bench.host.at();
    bench.peer.store.snapshots().remove(PEER).unwrap();
    bench.set_room(false);
    bench.host.common.drop_image();
    bench.host.run(MachineJob::CheckDamage);

    assert!(matches!(take_snapshot_at(&mut bench.host, bench.last)[..], [MachineEvent::SnapshotFailed(_)]));
    assert_eq!(bench.host.at(), at);
    bench.set_room(true);
    bench.take_snapshot();
}

#[test]
fn a_backend_that_has_shrunk_is_reloaded_if_memory_is_low() {
    for is_low in [false, true] {
        let mut bench = Bench::filled();
        bench.host.common.source.memory.set_low(is_low);
        bench.clear();
        let full_bytes = bench.memory_bytes();
        let at = bench.host.at();
        bench.take_snapshot();
        assert_eq!(bench.memory_bytes() < full_bytes / 2, is_low);
        assert_eq!(bench.host.at(), at);
    }
}

#[test]
fn without_room_for_a_copy_queries_go_elsewhere_and_the_backend_can_still_shrink() {
    let mut bench = Bench::filled();
    bench.clear();
    let limit_bytes = bench.host.common.memory_bytes() * 3 / 2;
    bench.host.common.source.memory = MemoryGauge::of_meter(limit_bytes, bench.host.meter());
    bench.query_machines().max_room_wait = Duration::ZERO;
    assert!(matches!(ask(&mut bench.host, &["a"])[..], [Err(RequestError::PeerStopped { .. })]));
    bench.take_snapshot();
    assert_eq!(ask(&mut bench.host, &[GET]), [Ok(())]);
}

#[test]
fn a_query_waits_briefly_for_room() {
    let mut bench = Bench::filled();
    bench.query_machines().max_room_wait = Duration::MAX;
    bench.set_room(false);
    assert_eq!(ask(&mut bench.host, &[GET]), []);

    bench.set_room(true);
    let events = bench.host.run_with_queries(MachineJob::Shrink);
    assert_eq!(answered_at(&events), Some(Index(bench.last)));
}

#[test]
fn a_query_machine_that_finds_no_room_while_it_is_built_is_no_crash() {
    let mut bench = Bench::filled();
    assert!(bench.host.run_without_builds(query_at(bench.last)).is_empty());

    let Some(BuildTask::Query { number, from, mut source, ordered_at }) = bench.host.take_build_tasks().pop() else {
        panic!("a query machine is built");
    };
    source.memory = MemoryGauge::of_meter(1, bench.host.meter());
    let events = bench.host.run(MachineJob::Built(BuildTask::Query { number, from, source, ordered_at }.run()));

    let [MachineEvent::Answered(answers)] = &events[..] else { panic!("{events:?}") };
    let Err(RequestError::PeerStopped { reason }) = &answers[0].result else { panic!("{answers:?}") };
    assert!(matches!(NodeRefusal::decode(reason), Some(NodeRefusal::NoRoomForQueries { .. })), "{reason}");
}

#[test]
fn an_unused_query_machine_makes_way_on_a_full_node_whatever_its_size() {
    let mut bench = Bench::filled();
    bench.host.backend().large_state_bytes = 0;
    assert_eq!(ask(&mut bench.host, &[GET]), [Ok(())]);
    bench.query_machines().last_query = None;
    assert!(bench.keeps_query_machine());

    bench.host.common.source.memory.set_full(true);
    assert!(!bench.keeps_query_machine());
}

#[test]
fn a_small_backend_is_not_exempt() {
    let mut bench = Bench::new();
    bench.host.run(MachineJob::Unload);
    bench.set_room(false);
    assert!(matches!(bench.clear()[..], [MachineEvent::LacksMemory(_)]));
    bench.set_room(true);
    assert!(matches!(bench.host.run(MachineJob::RetryStart)[..], [MachineEvent::Started, MachineEvent::Applied(_)]));
}

#[test]
fn an_idle_query_machine_makes_way_when_memory_is_tight() {
    let mut bench = Bench::filled();
    assert_eq!(ask(&mut bench.host, &[GET]), [Ok(())]);
    assert!(bench.keeps_query_machine());

    bench.set_room(false);
    bench.host.common.source.memory.measure();
    assert!(!bench.keeps_query_machine());
}

#[test]
fn an_upgrade_that_does_not_fit_fails_on_a_leader_and_waits_on_a_follower() {
    let mut bench = Bench::filled();
    let upgrade = Upgrade { from: Digest::of(KV), to: Digest::of(KV), migration: None };
    let entries = vec![Entry { payload: Payload::Upgrade(upgrade.into()), ..entry(bench.last + 1, "") }];
    bench.set_room(false);
    assert!(matches!(bench.host.run(apply(entries.clone()))[..], [MachineEvent::ApplyFailure(_)]));
    assert_eq!(bench.host.at().0, Index(bench.last));

    let run = Run { entries, rulings: Rulings { budget: Budget::Relaxed, rulings: Vec::new() } };
    let events = bench.host.run(MachineJob::Replica(Job::Apply(run)));
    assert!(matches!(events[..], [MachineEvent::LacksMemory(_), MachineEvent::CannotHandOver(_)]), "{events:?}");
    bench.set_room(true);
    assert!(matches!(bench.host.run(MachineJob::RetryStart)[..], [MachineEvent::Started, MachineEvent::Applied(_), _]));
}

/// Returns a leader whose state has grown since its image and its retired query machine were made. The node has no room
/// for either to grow as much.
fn outgrown() -> Bench {
    let mut bench = Bench::new();
    bench.host.backend().large_state_bytes = 0;
    bench.host.backend().run_time = MAX_INTERVAL;
    // After a slow run of entries, a leader keeps an image.
    bench.clear();
    bench.clear();
    assert_eq!(ask(&mut bench.host, &[GET]), [Ok(())]);
    bench.fill();
    assert!(bench.host.image_at().is_some() && bench.query_machines().retired.is_some());

    let limit_bytes = bench.memory_bytes() + bench.host.common.memory_bytes() / 2;
    bench.host.common.source.memory = MemoryGauge::of_meter(limit_bytes, bench.host.meter());
    bench
}

#[test]
fn an_image_for_crashes_does_not_grow_beyond_the_limit() {
    let mut bench = outgrown();
    bench.clear();
    assert_eq!(bench.host.image_at(), None);
}

#[test]
fn an_image_for_a_query_does_not_grow_beyond_the_limit() {
    let mut bench = outgrown();
    bench.host.run_without_builds(query_at(bench.last));
    assert_eq!(bench.host.image_at(), None);
}

//! Tests of a machine that runs a service, whose state is in a database.

mod lost_state;
mod request_ids;

use std::io::Read as _;
use std::path::PathBuf;

use super::views::answer_of;
use super::*;
use crate::interface::Value;
use crate::raft::Upgrade;
use crate::service::testing::Seats;

/// The files of a peer whose state is only in its database.
const STATE_FILES: [&str; 2] = ["service", "state.redb"];

impl TestPeer {
    /// A peer whose log has only its first entry, and whose cluster runs the seats.
    fn with_seats() -> Self {
        Self::with_log(&[]).with_service(Arc::new(Seats::default()))
    }

    /// A host that has applied the first entry.
    fn seats_host(&self) -> MachineHost {
        let mut host = self.new_host(Isolation::Separate);
        let events = host.run(MachineJob::Start(None));
        assert!(matches!(events[..], [MachineEvent::Started, MachineEvent::RunsService]), "{events:?}");
        let read = LogRead { purpose: LogReadPurpose::Apply, from: Index(1), to: Index(1), max_bytes: usize::MAX };
        host.run(apply(self.store.read(PEER, &read).unwrap()));
        host
    }

    /// Appends calls to the log, and applies them on a host.
    fn call(&self, host: &mut MachineHost, calls: &[Entry]) -> Vec<MachineEvent> {
        self.append(calls.to_vec());
        host.run(apply(calls.to_vec()))
    }

    fn state_dir(&self) -> PathBuf {
        self.dir.path().join("snapshots").join(format!("{:016x}", PEER.0))
    }

    /// The thread that frees committed changes can keep the database open after the host is gone.
    fn wait_until_state_is_closed(&self) {
        let path = self.state_dir().join("state.redb");
        let deadline = Instant::now() + Duration::from_secs(60);
        // redb locks ranges of the file, which `File::try_lock` does not see.
        while matches!(redb::ReadOnlyDatabase::open(&path), Err(redb::DatabaseError::DatabaseAlreadyOpen)) {
            assert!(Instant::now() < deadline, "the state is still open");
            std::thread::yield_now();
        }
    }

    fn files(&self) -> Vec<String> {
        let mut names: Vec<_> = self
            .state_dir()
            .read_dir()
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort_unstable();
        names
    }
}

pub(super) fn service(host: &mut MachineHost) -> &mut ServiceHost {
    let Runtime::Service(service) = &mut host.runtime else { panic!("it runs a backend") };
    service
}

fn text(text: &str) -> Value {
    Value::String(text.to_owned())
}

fn call(index: u64, function: &str, arguments: &[Value]) -> Entry {
    let payload = Payload::Data(Command::Write { data: Seats::default().call(function, arguments) }.encode());
    Entry { term: Term(1), index: Index(index), time_ms: 0, payload }
}

/// Calls that add keys, change some, and delete some.
fn calls() -> Vec<Entry> {
    vec![
        call(2, "set-capacity", &[text("a"), Value::U32(9)]),
        call(3, "hold", &[text("a"), Value::U32(2)]),
        call(4, "hold", &[text("a"), Value::U32(3)]),
        // This deletes what entry 3 has written.
        call(5, "confirm", &[Value::U64(3)]),
        call(6, "present", &[text("ann")]),
    ]
}

/// Returns the entire contents of the machine's state.
fn contents(host: &mut MachineHost) -> Vec<u8> {
    let mut contents = Vec::new();
    let machine = host.common.runner.as_mut().and_then(Runner::machine_mut).unwrap();
    let mut sink = |chunk: Bytes| {
        contents.extend_from_slice(&chunk);
        Ok(())
    };
    machine.write_snapshot(&mut sink).unwrap();
    contents
}

fn begin(host: &mut MachineHost, index: u64) -> SnapshotTask {
    assert!(host.run(MachineJob::Replica(Job::Snapshot(meta(index)))).is_empty());
    host.take_snapshot_task().unwrap()
}

fn end(host: &mut MachineHost, task: SnapshotTask) {
    let events = host.run(task.run());
    assert!(matches!(events[..], [MachineEvent::SnapshotTaken(_, 1..)]), "{events:?}");
}

fn free(host: &mut MachineHost) -> Value {
    let wanted = Wanted::Answer(Seats::default().call("free", &[text("a")]));
    let requester = Requester::Client(Ticket(1));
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
    host.run(MachineJob::Replica(Job::Query(Index::ZERO, vec![query])));
    let Some(event) = host.take_read_tasks().remove(0).run().event else { panic!() };
    Seats::default().result("free", &answer_of(&event).1).unwrap()
}

#[test]
fn a_service_goes_on_from_its_checkpoint() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    let calls = calls();
    peer.call(&mut host, &calls[..3]);
    let (at_4, task) = (host.at(), begin(&mut host, 4));
    peer.call(&mut host, &calls[3..]);
    assert_eq!(free(&mut host), Value::U32(4));
    let before = (host.at(), contents(&mut host));
    end(&mut host, task);
    assert_eq!((host.at(), contents(&mut host)), before, "only the place of the state has changed");
    assert_eq!(free(&mut host), Value::U32(4));
    host.run(MachineJob::Unload);
    assert_eq!(free(&mut host), Value::U32(4));
    drop(host);

    let mut host = peer.new_host(Isolation::Separate);
    let events = host.run(MachineJob::Start(Some(meta(4))));
    assert!(matches!(events[..], [MachineEvent::Deadline(_), MachineEvent::Restored { size_bytes: 1.., .. }, _]));
    assert_eq!(host.at(), at_4);
    host.run(apply(calls[3..].to_vec()));
    assert_eq!((host.at(), contents(&mut host)), before);
    let task = begin(&mut host, 6);
    end(&mut host, task);
    assert_eq!((host.at(), contents(&mut host)), before);
    assert_eq!(peer.files(), STATE_FILES);
}

#[test]
fn every_snapshot_of_a_service_is_a_commit() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        for job in [Job::Snapshot, Job::SnapshotAsIs] {
            let peer = TestPeer::with_seats();
            peer.append(calls());
            let mut host = peer.new_host(isolation);
            host.run(MachineJob::Start(None));
            let read = LogRead { purpose: LogReadPurpose::Apply, from: Index(1), to: Index(6), max_bytes: usize::MAX };
            host.run(apply(peer.store.read(PEER, &read).unwrap()));
            assert!(host.run(MachineJob::Replica(job(meta(6)))).is_empty());
            assert!(host.take_snapshot_task().unwrap().is_commit());
        }
    }
}

#[test]
fn a_machine_may_be_rebuilt_while_its_changes_are_committed() {
    for is_rebuilt_first in [false, true] {
        let peer = TestPeer::with_seats();
        let mut host = peer.seats_host();
        let calls = calls();
        peer.call(&mut host, &calls[..3]);
        let task = begin(&mut host, 4);
        peer.call(&mut host, &calls[3..]);
        let before = (host.at(), contents(&mut host));
        let rebuild = |host: &mut MachineHost| {
            let (index, chain) = host.at();
            host.run(MachineJob::Replica(Job::Rewind(index, chain)));
        };
        if is_rebuilt_first {
            rebuild(&mut host);
            end(&mut host, task);
        } else {
            end(&mut host, task);
            rebuild(&mut host);
        }
        assert_eq!(free(&mut host), Value::U32(4));
        assert_eq!((host.at(), contents(&mut host)), before);
        // What was deleted since the first checkpoint is not in the second one either.
        let task = begin(&mut host, 6);
        end(&mut host, task);
        assert_eq!((host.at(), contents(&mut host)), before);
    }
}

#[test]
fn a_checkpoint_that_is_ahead_of_the_log_is_the_snapshot() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    peer.call(&mut host, &calls());
    let before = (host.at(), contents(&mut host));
    for index in [6, 7] {
        if index == 7 {
            peer.call(&mut host, &[call(7, "present", &[text("bob")])]);
        }
        let task = begin(&mut host, index);
        end(&mut host, task);
    }
    drop(host);
    peer.wait_until_state_is_closed();
    let TestPeer { dir, store, registry, genesis, .. } = peer;
    drop(registry);
    store.close();

    let (sender, durable) = channel();
    let options = options(dir.path());
    let (store, stored) = Store::open(options, Box::new(Sink(sender))).unwrap();
    assert_eq!(stored[0].restored.snapshot, Some(meta(7)));
    let registry =
        Arc::new(ComponentRegistry::new(Wasm::in_process(&dir.path().join("unused")).unwrap(), store.components()));
    let peer = TestPeer { dir, store, durable, registry, genesis }.with_service(Arc::new(Seats::default()));
    let mut host = peer.new_host(Isolation::Separate);
    host.run(MachineJob::Start(Some(meta(7))));
    assert_eq!(host.at().0, Index(7));
    assert_ne!(contents(&mut host), before.1);
}

#[test]
fn a_follower_reads_an_exported_state_into_its_database() {
    let leader = TestPeer::with_seats();
    let mut host = leader.seats_host();
    leader.call(&mut host, &calls());
    let task = begin(&mut host, 6);
    end(&mut host, task);
    let snapshots = leader.store.snapshots();
    assert!(snapshots.export_bytes(PEER, meta(6).position).unwrap() > 0);
    let (mut file, identity) = snapshots.open_raw(PEER, meta(6).position).unwrap();
    assert_eq!(snapshots.open_raw(PEER, meta(6).position).unwrap().1, identity);
    assert_eq!(leader.files().len(), STATE_FILES.len() + 1);
    snapshots.remove_export(PEER, meta(6).position).unwrap();
    assert_eq!(leader.files(), STATE_FILES);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).unwrap();

    let follower = TestPeer::with_seats();
    let mut restored = follower.seats_host();
    let mut receiver = follower.store.snapshots().receive(PEER, identity).unwrap();
    receiver.write(&bytes).unwrap();
    receiver.finish().unwrap();
    let events = restored.run(MachineJob::Replica(Job::Restore(meta(6))));
    assert!(matches!(events[..], [MachineEvent::Deadline(_), MachineEvent::Restored { .. }, ..]), "{events:?}");
    assert_eq!((restored.at(), contents(&mut restored)), (host.at(), contents(&mut host)));
    assert_eq!(follower.files(), STATE_FILES);
    // A backup has the same contents.
    let (reply, state) = oneshot::channel();
    restored.run(MachineJob::Backup(reply));
    let mut snapshot = state.blocking_recv().unwrap().unwrap().snapshot.unwrap();
    let mut saved = Vec::new();
    while let Some(chunk) = snapshot.next().unwrap() {
        saved.extend_from_slice(&chunk);
    }
    assert_eq!(saved, contents(&mut host));
}

#[test]
fn many_changes_make_a_snapshot_due_and_then_wait_for_it() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    service(&mut host).checkpoints.due_bytes = 1_500;
    service(&mut host).checkpoints.max_bytes = 5_000;
    let long = "x".repeat(900);
    let present = |index: u64| call(index, "present", &[text(&format!("{index}{long}"))]);
    assert!(matches!(peer.call(&mut host, &[present(2)])[..], [MachineEvent::Applied(_)]));
    let events = peer.call(&mut host, &[present(3)]);
    assert!(matches!(events[..], [MachineEvent::SnapshotWanted, MachineEvent::Applied(_)]), "{events:?}");
    assert!(matches!(peer.call(&mut host, &[present(4)])[..], [MachineEvent::Applied(_)]), "it asks once");
    let task = begin(&mut host, 4);
    assert!(matches!(peer.call(&mut host, &[present(5)])[..], [MachineEvent::Applied(_)]));
    let events = peer.call(&mut host, &[present(6)]);
    assert!(matches!(events[..], [MachineEvent::ChangesFull(true), MachineEvent::Applied(_)]), "{events:?}");
    let events = host.run(task.run());
    let [MachineEvent::SnapshotTaken(..), MachineEvent::SnapshotWanted, MachineEvent::ChangesFull(false)] = events[..]
    else {
        panic!("{events:?}")
    };
}

#[test]
fn an_idle_service_commits_and_holds_entries_once_its_share_falls() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    peer.call(&mut host, &[call(2, "present", &[text(&"x".repeat(900))])]);
    assert!(host.memory().changes_bytes() > 900);
    assert!(host.run(MachineJob::Shrink).is_empty());

    host.common.source.memory.set_changes_share(Some(400));
    let events = host.run(MachineJob::Shrink);
    assert!(matches!(events[..], [MachineEvent::SnapshotWanted, MachineEvent::ChangesFull(true)]), "{events:?}");
    let task = begin(&mut host, 2);
    let events = host.run(task.run());
    assert!(matches!(events[..], [MachineEvent::SnapshotTaken(..), MachineEvent::ChangesFull(false)]), "{events:?}");
}

#[test]
fn a_page_cache_follows_its_share_and_no_change_is_lost() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    let present = |index: u64| call(index, "present", &[text(&format!("{index}{}", "x".repeat(900)))]);
    peer.call(&mut host, &(2..=40).map(present).collect::<Vec<_>>());
    let task = begin(&mut host, 40);
    peer.call(&mut host, &[present(41)]);
    let before = contents(&mut host);
    let mut check = |job: MachineJob| {
        host.run(job);
        host.common.reload().unwrap();
        assert_eq!(contents(&mut host), before);
        host.common.source.checkpoint.as_ref().unwrap().cache_bytes()
    };

    let snapshots = peer.store.snapshots();
    snapshots.limit_state_caches(Some(16 << 10));
    assert_eq!(check(task.run()), 16 << 10);
    snapshots.limit_state_caches(None);
    assert_eq!(check(MachineJob::Shrink), snapshots.configured_state_cache_bytes());
}

#[test]
fn expensive_entries_make_a_snapshot_due_although_they_change_nothing() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    service(&mut host).checkpoints.due_time = std::time::Duration::ZERO;
    let events = peer.call(&mut host, &[call(2, "fail", &[text("trap")])]);
    assert!(matches!(events[..], [MachineEvent::SnapshotWanted, MachineEvent::Applied(_)]), "{events:?}");

    let task = begin(&mut host, 2);
    let events = host.run(task.run());
    assert!(matches!(events[..], [MachineEvent::SnapshotTaken(..)]), "it counts from zero again: {events:?}");
}

#[test]
fn an_upgrade_makes_one_snapshot_due_even_if_it_is_refused() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    let to = peer.genesis.component;
    for (index, from) in [(2, to), (3, Digest::of(b"another build"))] {
        let payload = Payload::Upgrade(Upgrade { from, to, migration: None }.into());
        let events = peer.call(&mut host, &[Entry { payload, ..entry(index, "") }]);
        let [MachineEvent::SnapshotWanted, MachineEvent::Applied(applied), ..] = &events[..] else {
            panic!("{events:?}")
        };
        assert_eq!(matches!(applied[0].outcome, Outcome::Upgraded { .. }), from == to, "{applied:?}");

        let task = begin(&mut host, index);
        end(&mut host, task);
    }
}

#[test]
fn a_batch_ends_by_what_it_has_changed() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    let megabyte = text(&"x".repeat(1_000_000));
    let calls: Vec<_> = (2..20).map(|index| call(index, "fail", std::slice::from_ref(&megabyte))).collect();
    let events = peer.call(&mut host, &calls);
    let [MachineEvent::Applied(applied), MachineEvent::ApplyPaused(_)] = &events[..] else {
        panic!("{}", events.len())
    };
    assert_eq!(applied.len() as u64, Machine::MAX_BATCH_WORK.div_ceil(1_000_000));
    let events = host.run(MachineJob::Replica(Job::Snapshot(meta(19))));
    assert!(matches!(events[..], [MachineEvent::SnapshotDeclined]), "{events:?}");
}

#[test]
fn a_stack_overflow_replays_nothing() {
    let peer = TestPeer::with_seats();
    let mut host = peer.seats_host();
    // These entries are not in the log, so no machine could be rebuilt.
    let mut calls = calls();
    calls.push(call(7, "fail", &[text("overflow")]));
    let events = host.run(apply(calls));
    let [.., MachineEvent::Applied(applied), MachineEvent::ApplyFailure(failure)] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!((applied.len(), failure.on), (5, Index(7)));
    assert_eq!(free(&mut host), Value::U32(4));
}

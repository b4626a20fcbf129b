//! Tests of a host with a real store and a component that misbehaves on command.

mod builds;
mod canary;
mod checkpoints;
mod headroom;
mod images;
mod lending;
mod live_queries;
mod memory;
mod missing_component;
mod notes;
mod prefetch;
mod query_machine;
mod snapshot;
mod spares;
mod views;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::TempDir;
use tokio::sync::oneshot;
use zraft_test_support::components::cache_dir;

use super::*;
use crate::machine::{Budget, Command, Factory, GuestFault, Outcome, Ruling, Rulings, Run};
use crate::protocol::CommandError;
use crate::raft::{Configuration, Entry, LogRead, LogReadPurpose, Payload, Write, WriteToken};
use crate::replica::{Origin, QueryAnswer, QueryTime, Requester, Ticket, Wanted};
use crate::server::workers::backend::build::BuildTask;
use crate::server::workers::backend::query_machine::QueryMachine;
use crate::server::workers::components::MissingComponent;
use crate::server::workers::job::ReadResult;
use crate::server::workers::task::{ReadTask, SnapshotTask};
use crate::service::{Functions, ServiceFactory};
use crate::settings::Settings;
use crate::store::{Completion, DurableSink, StoreError, StoreOptions};
use crate::types::{ClusterId, Digest, HashChain, Index, LogPosition, Term};
use crate::wasm::Wasm;

const HOSTILE: &[u8] = include_bytes!("../../../../../tests/components/hostile.wasm");
const PEER: Incarnation = Incarnation(7);

struct Sink(Sender<Completion>);

impl DurableSink for Sink {
    fn durable(&mut self, completions: Vec<Completion>) {
        completions.into_iter().for_each(|completion| self.0.send(completion).unwrap());
    }

    fn failed(&mut self, error: StoreError) {
        panic!("{error}");
    }
}

/// The store and the component of a peer.
struct TestPeer {
    dir: TempDir,
    store: Store,
    durable: Receiver<Completion>,
    registry: Arc<ComponentRegistry>,
    genesis: Genesis,
}

impl TestPeer {
    /// Creates a peer whose log has its first entry and one for each word.
    fn with_log(words: &[&'static str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (sender, durable) = channel();
        let (store, _) = Store::open(options(dir.path()), Box::new(Sink(sender))).unwrap();
        let component = Digest::of(HOSTILE);
        store.components().put(component, HOSTILE).unwrap();
        let wasm = Wasm::in_process(cache_dir()).unwrap();
        let registry = Arc::new(ComponentRegistry::new(wasm, store.components()));
        let genesis = Genesis { cluster: ClusterId(1), component, config: Bytes::new(), settings: Settings::default() };
        store.create_peer(PEER, Bytes::new(), Write::bootstrap(Configuration::default(), 0));
        let peer = Self { dir, store, durable, registry, genesis };
        peer.durable.recv().unwrap();
        peer.append((2..).zip(words).map(|(index, word)| entry(index, word)).collect());
        peer
    }

    /// Runs another component.
    fn with_component(mut self, component: &[u8]) -> Self {
        self.genesis.component = Digest::of(component);
        self.store.components().put(self.genesis.component, component).unwrap();
        self
    }

    /// Runs a native service instead of the component.
    fn with_service(mut self, functions: Arc<dyn Functions>) -> Self {
        self.genesis.component = Digest::of(b"service");
        let native =
            BTreeMap::from([(self.genesis.component, Factory::Service(ServiceFactory::new(functions, 1 << 30)))]);
        let wasm = Wasm::in_process(&self.dir.path().join("unused")).unwrap();
        self.registry = Arc::new(ComponentRegistry::new(wasm, self.store.components()).with_native(native));
        self
    }

    fn append(&self, entries: Vec<Entry>) {
        self.write(Write { entries, ..Write::new(WriteToken(1)) });
    }

    fn write(&self, write: Write) {
        self.store.write(PEER, write);
        self.durable.recv().unwrap();
    }

    fn new_host(&self, isolation: Isolation) -> MachineHost {
        let (genesis, registry, store) = (self.genesis.clone(), Arc::clone(&self.registry), self.store.clone());
        let mut host = MachineHost::new(PEER, genesis, registry, store, isolation);
        // On a busy CPU, any query can be slow.
        host.backend().query_machines.iter_mut().for_each(|machines| machines.long_query = Duration::MAX);
        host
    }

    /// Returns a host that has applied the whole log.
    fn host(&self, isolation: Isolation) -> MachineHost {
        let mut host = self.new_host(isolation);
        assert!(matches!(host.run(MachineJob::Start(None))[..], [MachineEvent::Started, ..]));
        let all = LogRead { purpose: LogReadPurpose::Apply, from: Index(1), to: Index(3), max_bytes: usize::MAX };
        let entries = self.store.read(PEER, &all).unwrap();
        assert!(matches!(host.run(apply(entries))[..], [MachineEvent::Applied(_)]));
        host
    }
}

fn options(dir: &Path) -> StoreOptions {
    StoreOptions {
        log_dir: dir.join("log"),
        snapshot_dir: dir.join("snapshots"),
        node: "127.0.0.1:7400".parse().unwrap(),
        cache_bytes: 1 << 20,
        max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
        snapshot_backup_count: 0,
    }
}

impl MachineHost {
    fn backend(&mut self) -> &mut BackendHost {
        let Runtime::Backend(backend) = &mut self.runtime else { panic!("it runs a service") };
        backend
    }

    fn take_read_tasks(&mut self) -> Vec<ReadTask> {
        std::mem::take(&mut self.common.tasks.reads)
    }

    fn take_build_tasks(&mut self) -> Vec<BuildTask> {
        std::mem::take(&mut self.common.tasks.builds)
    }

    fn take_snapshot_task(&mut self) -> Option<SnapshotTask> {
        self.common.tasks.snapshot.take()
    }

    /// Runs a job, its read tasks, and the builds that anything waits for. Omits the events that charge for crashes.
    fn run_with_queries(&mut self, job: MachineJob) -> Vec<MachineEvent> {
        let mut events = self.run_without_builds(job);
        let needs_machine = |backend: &BackendHost| backend.query_machines.iter().any(|it| it.needs_machine());
        if self.common.wait.is_some() || matches!(&self.runtime, Runtime::Backend(it) if needs_machine(it)) {
            for task in self.take_build_tasks() {
                events.extend(self.run_with_queries(MachineJob::Built(task.run())));
            }
        }
        events.retain(|event| !matches!(event, MachineEvent::QueryCrashed { .. }));
        events
    }

    /// Runs a job, and the read tasks that it produces.
    fn run_without_builds(&mut self, job: MachineJob) -> Vec<MachineEvent> {
        let mut events = self.run(job);
        for ReadResult { event, job } in self.take_read_tasks().into_iter().map(ReadTask::run) {
            events.extend(event);
            events.extend(job.into_iter().flat_map(|job| self.run_without_builds(job)));
        }
        events
    }

    fn finish(&mut self, task: ReadTask) -> Vec<MachineEvent> {
        let ReadResult { event, job } = task.run();
        event.into_iter().chain(job.into_iter().flat_map(|job| self.run_with_queries(job))).collect()
    }

    /// The entry and the hash chain of the query machine, unless it is lent.
    fn query_machine_at(&mut self) -> Option<(Index, HashChain)> {
        self.backend().query_machines.as_ref().unwrap().states().pop()
    }

    /// The entry of the image that is kept for a crash.
    fn image_at(&self) -> Option<u64> {
        Some(self.common.runner.as_ref()?.image()?.index().0)
    }

    fn at(&self) -> (Index, HashChain) {
        let machine = self.common.machine().unwrap();
        (machine.applied().index, machine.chain())
    }
}

fn apply(entries: Vec<Entry>) -> MachineJob {
    MachineJob::Replica(Job::Apply(Run { entries, rulings: Rulings::default() }))
}

/// Takes a snapshot, and runs its background task if there is one.
fn take_snapshot_at(host: &mut MachineHost, index: u64) -> Vec<MachineEvent> {
    take_snapshot(host, Job::Snapshot(meta(index)))
}

fn take_snapshot(host: &mut MachineHost, job: Job) -> Vec<MachineEvent> {
    let events = host.run(MachineJob::Replica(job));
    match host.take_snapshot_task() {
        Some(task) => host.run(task.run()),
        None => events,
    }
}

fn entry(index: u64, word: &'static str) -> Entry {
    let payload = Payload::Data(Command::Write { data: Bytes::from_static(word.as_bytes()) }.encode());
    Entry { term: Term(1), index: Index(index), time_ms: 0, payload }
}

fn meta(index: u64) -> SnapshotMeta {
    let position = LogPosition::new(Term(1), Index(index));
    SnapshotMeta { position, time_ms: 0, configuration: Configuration::default() }
}

fn query(number: u64, word: &'static str) -> Query {
    Query {
        requester: Requester::Client(Ticket(number)),
        origin: Origin::new(None, number),
        client: None,
        claims: Default::default(),
        session: None,
        wanted: Wanted::Answer(Bytes::from_static(word.as_bytes())),
        deadline_ms: 0,
        time: QueryTime::Recent,
    }
}

/// Sends a query with each word, and returns why it failed, if it did.
fn ask(host: &mut MachineHost, words: &[&'static str]) -> Vec<Result<(), RequestError>> {
    let queries = (0..).zip(words).map(|(number, word)| query(number, word)).collect();
    let events = host.run_with_queries(MachineJob::Replica(Job::Query(Index(3), queries)));
    let answers = |event| if let MachineEvent::Answered(answers) = event { answers } else { panic!("{event:?}") };
    events
        .into_iter()
        .flat_map(answers)
        .map(|answer| answer.result.map(|answer| assert!(answer.reply.is_ok())))
        .collect()
}

fn is_fault(result: &Result<(), RequestError>) -> bool {
    matches!(result, Err(RequestError::BackendFault { message }) if message.contains("told to panic"))
}

#[test]
fn an_unloaded_machine_is_rebuilt_when_it_is_needed() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let peer = TestPeer::with_log(&["one", "two"]);
        let mut host = peer.host(isolation);
        assert_eq!(ask(&mut host, &["one"]), [Ok(())]);
        let before = host.at();
        assert!(host.run(MachineJob::Unload).is_empty());
        assert!(host.common.runner.as_ref().unwrap().machine().is_none(), "the machine was dropped");
        assert_eq!(ask(&mut host, &["one"]), [Ok(())]);
        assert_eq!(host.at(), before);
        host.run(MachineJob::Unload);
        peer.append(vec![entry(4, "three")]);
        assert!(matches!(host.run(apply(vec![entry(4, "three")]))[..], [MachineEvent::Applied(_)]));
        assert_eq!(host.at().0, Index(4));
        host.run(MachineJob::Unload);
        assert!(matches!(take_snapshot_at(&mut host, 4)[..], [MachineEvent::SnapshotTaken(..)]));
        host.run(MachineJob::Unload);
        assert_eq!(host.common.runner.as_ref().unwrap().applied(), Index(4), "it still knows the last applied entry");
    }
}

#[test]
fn a_query_that_kills_the_machine_fails_alone() {
    let peer = TestPeer::with_log(&["a", "b"]);
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let mut host = peer.host(isolation);
        let before = host.at();
        let answers = ask(&mut host, &["x", "panic", "y", "panic", "z"]);
        assert_eq!(answers.iter().map(is_fault).collect::<Vec<_>>(), [false, true, false, true, false]);
        assert!(answers[2].is_ok() && answers[4].is_ok());
        assert_eq!(host.at(), before);
    }
}

#[test]
fn after_a_snapshot_the_machine_is_rebuilt_from_it() {
    for isolation in [Isolation::Separate, Isolation::Shared] {
        let peer = TestPeer::with_log(&["a", "b"]);
        let mut host = peer.host(isolation);
        let before = host.at();
        assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotTaken(..)]));
        // No entry is left in the log.
        let last = meta(3).position;
        peer.write(Write { snapshot: Some(meta(3).into()), discard_through: Some(last), ..Write::new(WriteToken(2)) });
        let events = host.run_with_queries(apply(vec![entry(4, "panic")]));
        assert!(matches!(events[..], [MachineEvent::ApplyFailure(_)]), "{events:?}");
        assert!(is_fault(&ask(&mut host, &["panic"])[0]));
        assert_eq!(host.at(), before);
    }
}

#[test]
fn a_dead_machine_waits_for_the_snapshot_that_has_replaced_its_log() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut other = peer.host(Isolation::Shared);
    let (_, chain) = other.at();
    assert!(matches!(take_snapshot_at(&mut other, 3)[..], [MachineEvent::SnapshotTaken(..)]));
    let mut host = peer.host(Isolation::Shared);
    let last = meta(3).position;
    peer.write(Write { snapshot: Some(meta(3).into()), discard_through: Some(last), ..Write::new(WriteToken(2)) });

    let answers = ask(&mut host, &["panic", "later"]);
    assert!(is_fault(&answers[0]));
    assert_eq!(answers[1], Err(RequestError::Overloaded));
    assert_eq!(ask(&mut host, &["later still"]), [Err(RequestError::Overloaded)]);
    assert!(host.run(apply(vec![entry(4, "c")])).is_empty());
    let failed = take_snapshot_at(&mut host, 4);
    assert!(matches!(failed[..], [MachineEvent::SnapshotDeclined]), "{failed:?}");

    let restored = host.run(MachineJob::Replica(Job::Restore(meta(3))));
    assert!(
        matches!(&restored[..], [MachineEvent::Restored { chain: restored, .. }] if *restored == chain),
        "{restored:?}"
    );
    assert_eq!(ask(&mut host, &["now"]), [Ok(())]);
}

#[test]
fn a_command_that_kills_the_machine_is_found_among_others() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    peer.append(vec![entry(4, "c"), entry(5, "panic"), entry(6, "d")]);
    let events = host.run_with_queries(apply(vec![entry(4, "c"), entry(5, "panic"), entry(6, "d")]));
    let [MachineEvent::Applied(applied), MachineEvent::ApplyFailure(died)] = &events[..] else { panic!("{events:?}") };
    assert_eq!(applied.iter().map(|applied| applied.position.index).collect::<Vec<_>>(), [Index(4)]);
    assert_eq!((died.on, died.budget, died.fault.kind), (Index(5), Budget::Configured, GuestFault::Trap));
    assert!(died.fault.message.contains("told to panic"), "{}", died.fault);
    assert_eq!(host.at(), (Index(4), applied[0].chain), "the machine is alive and in the state before the command");

    assert!(host.run(apply(vec![entry(7, "e")])).is_empty(), "this entry was sent before the death was known");
    let rulings = Rulings { budget: Budget::Relaxed, rulings: vec![(Index(5), Ruling::Skip(died.fault.clone()))] };
    let entries = vec![entry(5, "panic"), entry(6, "d")];
    let events = host.run(MachineJob::Replica(Job::Apply(Run { entries, rulings })));
    let [MachineEvent::Applied(applied)] = &events[..] else { panic!("{events:?}") };
    assert_eq!(applied[0].outcome, Outcome::Written(Err(CommandError::Fault(died.fault.clone()))));
    assert!(matches!(applied[1].outcome, Outcome::Written(Ok(_))));
}

#[test]
fn queries_and_snapshots_for_another_entry_are_declined() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let query = query(1, "");
    let events = host.run(MachineJob::Replica(Job::Query(Index(4), vec![query.clone()])));
    assert!(matches!(&events[..], [MachineEvent::Declined(declined)] if *declined == [query]), "{events:?}");
    assert!(matches!(take_snapshot_at(&mut host, 4)[..], [MachineEvent::SnapshotDeclined]));
}

#[test]
fn a_machine_is_rewound_to_an_earlier_entry() {
    let peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    let (index, chain) = host.at();
    assert!(matches!(host.run(apply(vec![entry(4, "c")]))[..], [MachineEvent::Applied(_)]));
    assert!(host.run(MachineJob::Replica(Job::Rewind(index, chain))).is_empty());
    assert_eq!(host.at(), (index, chain));
    let stopped = host.run(MachineJob::Replica(Job::Rewind(index, HashChain(0))));
    assert!(matches!(&stopped[..], [.., MachineEvent::Stopped(reason)] if reason.contains("differs")), "{stopped:?}");
    assert!(host.run(apply(vec![entry(4, "c")])).is_empty());
    assert!(host.run(MachineJob::Replica(Job::Restore(meta(3)))).is_empty());
}

#[test]
fn a_snapshot_of_another_cluster_is_not_restored() {
    let mut peer = TestPeer::with_log(&["a", "b"]);
    let mut host = peer.host(Isolation::Separate);
    assert!(matches!(take_snapshot_at(&mut host, 3)[..], [MachineEvent::SnapshotTaken(..)]));
    peer.genesis.cluster = ClusterId(2);
    let mut host = peer.new_host(Isolation::Separate);
    let stopped = host.run(MachineJob::Start(Some(meta(3))));
    assert!(matches!(&stopped[..], [MachineEvent::Stopped(reason)] if reason.contains("cluster")), "{stopped:?}");
}

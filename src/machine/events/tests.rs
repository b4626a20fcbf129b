//! Streams in whole machines of both kinds, against a model that keeps every event.

use std::sync::Arc;

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::Transition;
use super::stream::MAX_GAPS;
use crate::access::Callers;
use crate::description::{Description, UpgradeArgument};
use crate::feature_level::FeatureLevel;
use crate::interface::{Call, Function, Interface, Type, Value, encode_arguments};
use crate::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, Budget, Chunks, Command, ComponentSource,
    Event, Factory, Fault, Genesis, HostPart, Instantiate as _, Key, Kind, Machine, Moment, Origin, Outcome,
    OutsideCommand, Rulings, Seed, StartError, StateReader, Stream,
};
use crate::protocol::{Expiry, OutboundChange, Record, Start};
use crate::raft::{Configuration, Entry, Payload, SnapshotMeta, Upgrade};
use crate::service::{Completed, Functions, Invocation, Returned, ServiceFactory, Transaction};
use crate::settings::{Budgets, Setting, Settings};
use crate::types::{ClusterId, Digest, Index, Term};

const QUOTA_BYTES: u64 = 10_000;
const RETENTION_BYTES: u64 = 200_000;

/// A backend that emits each command into the stream that its first byte names. It has no state.
struct Echo {
    streams: Vec<Stream>,
    emitted: Vec<(u64, Event)>,
}

/// The same as a service, whose events are strings. It also writes a key, so that it needs its quota.
struct EchoService {
    interface: Arc<Interface>,
    description: Arc<Description>,
}

/// Provides components of one kind. The letters of a component's name are its streams.
#[derive(Clone, Copy)]
struct Components(Kind);

struct EchoFactory(&'static str);

struct NoState;

impl Backend for Echo {
    fn version(&mut self) -> Result<String, Fault> {
        Ok("echo".to_owned())
    }

    fn streams(&self) -> &[Stream] {
        &self.streams
    }

    fn take_events(&mut self, index: u64) -> Vec<Event> {
        self.emitted.extract_if(.., |(of, _)| *of == index).map(|(_, event)| event).collect()
    }

    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        let event = |data: &Bytes| Event { stream: char::from(data[0]).to_string().into(), data: data.clone() };
        self.emitted.extend(commands.iter().map(|command| (command.at.index, event(&command.data))));
        Ok(vec![BackendOutcome { reply: Ok(Bytes::new()), changed: Vec::new() }; commands.len()])
    }

    fn query(&mut self, _at: Moment, _request: &[u8]) -> Result<BackendAnswer, Fault> {
        unreachable!("no test asks")
    }

    fn expire_session(&mut self, _at: Moment, _session: u64) -> Result<Vec<Key>, Fault> {
        Ok(Vec::new())
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        Ok(Box::new(NoState))
    }
}

impl StateReader for NoState {
    fn next_chunk(&mut self, _max_bytes: u32) -> Result<Option<Bytes>, Fault> {
        Ok(None)
    }

    fn close(self: Box<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

impl BackendFactory for EchoFactory {
    fn init(&self, _at: Moment, _config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        let stream = |name: char| Stream {
            name: name.to_string().into(),
            readers: Callers::Users,
            is_table: false,
            format: Bytes::new(),
        };
        Ok(Box::new(Echo { streams: self.0.chars().map(stream).collect(), emitted: Vec::new() }))
    }

    fn restore(&self, at: Moment, origin: &Origin, _chunks: Chunks<'_>) -> Result<Box<dyn Backend>, StartError> {
        if origin.migration.as_ref().is_some_and(|argument| !argument.is_empty()) {
            return Err(StartError::Refused("it takes no argument".to_owned()));
        }
        self.init(at, &[])
    }
}

impl Functions for EchoService {
    fn interface(&self) -> &Arc<Interface> {
        &self.interface
    }

    fn description(&self) -> Option<&Arc<Description>> {
        Some(&self.description)
    }

    fn has_events(&self) -> bool {
        false
    }

    fn has_migration(&self) -> bool {
        false
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        _: Budget,
    ) -> Result<Completed, Fault> {
        let Invocation::Call { arguments, .. } = invocation else { unreachable!("it has only a function") };
        let [Value::String(text)] = &arguments[..] else { unreachable!("that takes a string") };
        transaction.emit(&text[..1], stored(Kind::Service, text)).unwrap();
        transaction.put(Key::from_static(b"last"), vec![0; text.len() % 1_000].into()).unwrap();
        Ok(Completed { transaction, result: Ok(Returned::Value(None)), fuel: 0 })
    }
}

impl ComponentSource for Components {
    fn factory(&mut self, component: Digest, _budgets: Budgets) -> Result<Factory, Fault> {
        let name = ["ab", "a", ""].into_iter().find(|name| Digest::of(name.as_bytes()) == component).unwrap();
        if self.0 == Kind::Backend {
            return Ok(Factory::Backend(Arc::new(EchoFactory(name))));
        }
        let streams: Vec<_> = name
            .chars()
            .map(|name| serde_json::json!({ "name": name, "data": "string", "readers": "users" }))
            .collect();
        let description = Description::parse(&serde_json::json!({ "raw": true, "streams": streams }).to_string());
        let functions = [("echo".to_owned(), echo())].into_iter().collect();
        let interface = Arc::new(Interface { package: "test:echo".to_owned(), functions, rules: None });
        let service = EchoService { interface, description: Arc::new(description.unwrap()) };
        Ok(Factory::Service(ServiceFactory::new(Arc::new(service), QUOTA_BYTES)))
    }
}

fn echo() -> Function {
    Function { docs: None, params: vec![("text".to_owned(), Type::String)], result: None }
}

/// The bytes of an event.
fn stored(kind: Kind, text: &str) -> Bytes {
    let length = u32::try_from(text.len()).unwrap().to_le_bytes();
    match kind {
        Kind::Backend => Bytes::copy_from_slice(text.as_bytes()),
        Kind::Service => [&[16, 8][..], &length, text.as_bytes()].concat().into(),
    }
}

struct Cluster {
    machine: Machine,
    components: Components,
    term: Term,
    time_ms: u64,
}

impl Cluster {
    fn start(kind: Kind, component: &str, level: FeatureLevel) -> Self {
        let (mut components, component) = (Components(kind), Digest::of(component.as_bytes()));
        let genesis = Genesis { cluster: ClusterId(1), component, config: Bytes::new(), settings: Settings::default() };
        let machine = Machine::start(genesis, &components.factory(component, Budgets::default()).unwrap()).unwrap();
        let mut cluster = Self { machine: machine.with_level(level), components, term: Term(1), time_ms: 1 };
        cluster.set(Setting::EventRetentionBytes(RETENTION_BYTES));
        cluster
    }

    fn apply(&mut self, payloads: impl IntoIterator<Item = Payload>) {
        let entry = |(index, payload)| Entry { term: self.term, index: Index(index), time_ms: self.time_ms, payload };
        let entries: Vec<_> = (self.machine.applied().index.0 + 1..).zip(payloads).map(entry).collect();
        self.machine.apply(&entries, &Rulings::default(), &mut self.components).unwrap();
    }

    fn set(&mut self, setting: Setting) {
        self.apply([Payload::Data(Command::ChangeSettings { by: None, changes: vec![setting] }.encode())]);
    }

    fn emit(&mut self, texts: &[String]) {
        let kind = self.components.0;
        self.apply(texts.iter().map(|text| {
            let arguments = encode_arguments(&[Value::String(text.clone())]);
            let call = Call { window: 1, function: "echo".to_owned(), digest: echo().digest(), arguments };
            let data = if kind == Kind::Service { call.encode() } else { text.clone().into() };
            Payload::Data(Command::Write { data }.encode())
        }));
    }

    fn upgrade(&mut self, to: &str) {
        let upgrade = Upgrade { from: self.machine.component(), to: Digest::of(to.as_bytes()), migration: None };
        self.apply([Payload::Upgrade(upgrade.into())]);
    }

    /// Returns the reason if the upgrade is refused.
    fn try_upgrade(&mut self, to: &str, drop: &[&str]) -> Option<String> {
        let argument = UpgradeArgument { drop: drop.iter().map(|name| (*name).to_owned()).collect(), migration: None };
        let upgrade =
            Upgrade { from: self.machine.component(), to: Digest::of(to.as_bytes()), migration: argument.encode() };
        match self.machine.try_upgrade(&upgrade, &mut self.components).unwrap() {
            Outcome::NotUpgraded(refusal) => Some(refusal.to_string()),
            _ => None,
        }
    }

    fn outside(&mut self, command: OutsideCommand) {
        self.apply([Payload::Data(Command::Outside { by: None, command: Box::new(command) }.encode())]);
    }

    /// A cluster in which entry 2 has added a push of the stream b, and entries 3 to 7 have emitted into that.
    fn with_backlog(kind: Kind, level: FeatureLevel) -> Self {
        let mut cluster = Self::start(kind, "ab", level);
        let [name, stream, endpoint, path] = ["partner", "b", "post", ""].map(str::to_owned);
        cluster.outside(OutsideCommand::Change(OutboundChange::AddPush {
            name,
            stream,
            endpoint,
            path,
            start: Start::Now,
        }));
        cluster.emit(&vec!["b".repeat(20_000); 5]);
        cluster
    }

    fn pushed(&mut self, through: u64) {
        self.outside(OutsideCommand::Pushed { name: "partner".to_owned(), set_at: Index(2), through: Index(through) });
    }

    /// Replaces the machine by one from its snapshot.
    fn restart(&mut self) {
        let (position, time_ms) = (self.machine.applied(), self.machine.time_ms());
        let mut head =
            self.machine.snapshot_head(SnapshotMeta { position, time_ms, configuration: Configuration::default() });
        head.host = HostPart::decode(&self.machine.encode_host_part()).unwrap();
        let mut chunks = Vec::new();
        self.machine
            .write_snapshot(&mut |chunk| {
                chunks.push(chunk);
                Ok(())
            })
            .unwrap();

        let (factory, mut chunks) =
            (self.components.factory(head.backend, Budgets::default()).unwrap(), chunks.into_iter());
        self.machine = Machine::restore(head, &factory, &mut || Ok(chunks.next())).unwrap();
    }

    /// All events after a position, with their entries.
    fn read(&self, stream: &str, mut start: Start) -> Result<Vec<(Index, Bytes)>, Expiry> {
        let (view, last) = (self.machine.stream(stream).unwrap(), self.machine.applied().index);
        let mut events = Vec::new();
        loop {
            let mut page = view.read(start, last).unwrap()?;
            while let Some(Record { index, events: own, .. }) = Record::take(&mut page.records) {
                events.extend(own.into_iter().map(|event| (index, event)));
            }
            if page.through >= last {
                return Ok(events);
            }
            start = Start::After(page.after.at(page.through));
        }
    }

    fn after(&self, index: Index) -> Start {
        Start::After(self.machine.cursor().at(index))
    }
}

fn both_kinds() -> [Cluster; 2] {
    [Kind::Backend, Kind::Service].map(|kind| Cluster::start(kind, "ab", FeatureLevel::EVENTS))
}

#[test]
fn a_cursor_gets_all_later_events_or_an_error_whatever_the_batches_and_snapshots() {
    for (mut cluster, mut twin) in both_kinds().into_iter().zip(both_kinds()) {
        let (mut rng, kind) = (ChaCha8Rng::seed_from_u64(1), cluster.components.0);
        let (mut model, mut expired) = (Vec::new(), 0);
        for _ in 0..150 {
            let size =
                |rng: &mut ChaCha8Rng| if rng.random_ratio(1, 200) { 600_000 } else { rng.random_range(1..3_000) };
            let texts: Vec<_> = (0..rng.random_range(1..9))
                .map(|_| ["a", "b"][rng.random_range(0..2)].repeat(size(&mut rng)))
                .collect();
            model.extend((cluster.machine.applied().index.0 + 1..).map(Index).zip(texts.clone()));
            cluster.emit(&texts);
            texts.chunks(1).for_each(|text| twin.emit(text));
            if rng.random_ratio(1, 10) {
                twin.restart();
            }

            let cursor = model[model.len().saturating_sub(rng.random_range(1..150))].0;
            let later = model.iter().filter(|(index, text)| *index > cursor && text.starts_with('a'));
            match cluster.read("a", cluster.after(cursor)) {
                Ok(events) => assert!(events.into_iter().eq(later.map(|(index, text)| (*index, stored(kind, text))))),
                Err(cause) => expired += usize::from(cause == Expiry::Retention),
            }
            assert_eq!(twin.machine.chain(), cluster.machine.chain());
            assert!(twin.read("a", Start::Oldest) == cluster.read("a", Start::Oldest));

            let kept_bytes: u64 = ["a", "b"].map(|name| cluster.machine.outside.events.size_bytes(name)).iter().sum();
            assert!(kept_bytes <= RETENTION_BYTES + 30_000 + texts.last().unwrap().len() as u64, "{kept_bytes}");
            assert!(
                cluster.machine.service().is_none_or(|service| service.usage().bytes < 1_100),
                "events are no data"
            );
        }
        assert!((10..140).contains(&expired), "{expired}");
    }
}

#[test]
fn a_busy_stream_does_not_displace_a_quiet_one_but_age_does() {
    for mut cluster in both_kinds() {
        cluster.emit(&["b".to_owned()]);
        cluster.emit(&vec!["a".repeat(10_000); 50]);
        let first = cluster.after(Index(1));
        assert_eq!(cluster.read("a", first), Err(Expiry::Retention));
        assert_eq!(cluster.read("b", first).unwrap().len(), 1);

        let caught_up = cluster.after(cluster.machine.applied().index);
        cluster.time_ms += 1_001;
        cluster.set(Setting::EventRetentionMs(1_000));
        assert_eq!(cluster.read("b", first), Err(Expiry::Retention));
        assert_eq!(["a", "b"].map(|name| cluster.read(name, caught_up)), [Ok(Vec::new()), Ok(Vec::new())]);
        assert!(cluster.machine.service().is_none_or(|service| service.state().stored_bytes() < 100));
    }
}

#[test]
fn retention_by_age_resumes_when_the_time_is_set_back() {
    for mut cluster in both_kinds() {
        cluster.time_ms = 1_000_000;
        // Two sealed segments, and an open one.
        cluster.emit(&vec!["a".repeat(20_000); 5]);
        cluster.machine.set_time_back(5_000).unwrap();
        cluster.restart();

        let kept = [6_000, 6_001].map(|time_ms| {
            cluster.time_ms = time_ms;
            cluster.set(Setting::EventRetentionMs(1_000));
            cluster.read("a", Start::Oldest).unwrap().len()
        });
        assert_eq!(kept, [5, 0]);
    }
}

#[test]
fn entries_that_are_not_final_stay_hidden() {
    for mut cluster in both_kinds() {
        cluster.emit(&["a1".to_owned(), "a2".to_owned()]);
        let mut page = cluster.machine.stream("a").unwrap().read(Start::Oldest, Index(2)).unwrap().unwrap();
        assert_eq!((page.through, Record::take(&mut page.records).unwrap().index), (Index(2), Index(2)));
        assert!(page.records.is_empty());
    }
}

#[test]
fn a_stream_that_an_upgrade_drops_and_adds_again_has_a_gap() {
    for mut cluster in both_kinds() {
        cluster.emit(&["a".to_owned(), "b".repeat(40_000)]);
        cluster.upgrade("a");
        assert!(cluster.machine.stream("b").is_none());
        assert_eq!(cluster.machine.outside.events.size_bytes("b"), 0);

        cluster.upgrade("ab");
        assert_eq!(cluster.read("a", cluster.after(Index(1))).unwrap().len(), 1);
        assert_eq!(cluster.read("b", cluster.after(Index(1))), Err(Expiry::Upgrade));
    }
}

#[test]
fn a_restore_or_a_recovery_ends_all_cursors_and_pauses_sending() {
    let restore = |cluster: &mut Cluster| cluster.machine.begin_timeline(1, 1, Seed::new([1; 32])).unwrap();
    let recover = |cluster: &mut Cluster| {
        cluster.term.0 += 1 << 20;
        cluster.apply([Payload::Noop]);
    };
    for leave in [restore, recover] {
        for mut cluster in both_kinds() {
            let before = cluster.after(Index(1));
            cluster.emit(&["a".to_owned()]);
            cluster.term.0 += 1;
            cluster.apply([Payload::Noop]);
            assert!(cluster.read("a", before).is_ok() && !cluster.machine.outbound().is_paused);

            leave(&mut cluster);
            cluster.restart();
            assert_eq!(cluster.read("a", before), Err(Expiry::Timeline));
            assert_eq!(cluster.read("a", Start::Oldest).unwrap().len(), 1);
            assert!(cluster.machine.outbound().is_paused);
        }
    }
}

#[test]
fn the_hash_chain_covers_events() {
    let [mut silent, mut emitting] = [(); 2].map(|()| Cluster::start(Kind::Backend, "a", FeatureLevel::EVENTS));
    silent.machine.instance = Components(Kind::Backend)
        .factory(Digest::of(b""), Budgets::default())
        .unwrap()
        .new_instance(&Bytes::new())
        .unwrap();
    silent.emit(&["a".to_owned()]);
    emitting.emit(&["a".to_owned()]);
    assert_ne!(silent.machine.chain(), emitting.machine.chain());
}

#[test]
fn an_upgrade_adds_no_stream_while_older_nodes_might_be_members() {
    for kind in [Kind::Backend, Kind::Service] {
        let mut cluster = Cluster::start(kind, "", FeatureLevel::DESCRIPTIONS);
        cluster.upgrade("a");
        cluster.machine.begin_timeline(1, 1, Seed::FIXED).unwrap();
        assert!(cluster.machine.stream("a").is_none() && cluster.machine.outside.is_unused());
    }
}

#[test]
fn an_upgrade_deletes_undelivered_events_only_with_consent() {
    for kind in [Kind::Backend, Kind::Service] {
        let mut cluster = Cluster::with_backlog(kind, FeatureLevel::KEPT_EVENTS);
        cluster.pushed(3);
        let reason = cluster.try_upgrade("a", &["a"]).unwrap();
        assert!(reason.contains("deletes 4 events that the push partner") && reason.ends_with("--drop b"), "{reason}");
        assert_eq!(cluster.read("b", Start::Oldest).unwrap().len(), 5);

        assert_eq!(cluster.try_upgrade("ab", &[]), None, "the stream stays");
        assert_eq!(cluster.try_upgrade("a", &["b"]), None);
        assert_eq!(cluster.try_upgrade("", &[]), None, "its push has nothing more to lose");

        let mut caught_up = Cluster::with_backlog(kind, FeatureLevel::KEPT_EVENTS);
        caught_up.pushed(7);
        caught_up.emit(&["a".to_owned()]);
        assert_eq!(caught_up.try_upgrade("", &[]), None);
    }
}

#[test]
fn upgrades_of_level_7_replay_as_they_ran() {
    let cluster = |kind| Cluster::with_backlog(kind, FeatureLevel::EVENTS);
    assert_eq!([Kind::Backend, Kind::Service].map(|kind| cluster(kind).try_upgrade("a", &[])), [None, None]);
    assert!(cluster(Kind::Backend).try_upgrade("a", &["b"]).unwrap().contains("it takes no argument"));
}

#[test]
fn a_large_backlog_is_counted_in_part() {
    let mut cluster = Cluster::with_backlog(Kind::Service, FeatureLevel::KEPT_EVENTS);
    cluster.set(Setting::EventRetentionBytes(1 << 30));
    cluster.emit(&vec!["b".repeat(1_000_000); 20]);
    assert!(cluster.try_upgrade("a", &[]).unwrap().contains("more than 22 events"));
}

#[test]
fn gaps_survive_snapshots_and_are_bounded() {
    let mut cluster = Cluster::with_backlog(Kind::Service, FeatureLevel::KEPT_EVENTS);
    let add_gap = |cluster: &mut Cluster| {
        cluster.apply([Payload::Noop]);
        cluster.machine.outside.events.upgrade(cluster.machine.applied().index, "b", Transition::Gap);
    };
    let through = |cluster: &Cluster, after, visible| {
        let page = cluster.machine.stream("b").unwrap().read(cluster.after(Index(after)), Index(visible));
        page.unwrap().map(|page| page.through.0)
    };
    add_gap(&mut cluster);
    cluster.emit(&["b".to_owned()]);
    cluster.restart();
    assert_eq!([2, 7, 8].map(|after| through(&cluster, after, 9)), [Ok(7), Err(Expiry::Upgrade), Ok(9)]);
    assert_eq!(through(&cluster, 7, 7), Ok(7), "the entry of the gap is not final");

    (0..MAX_GAPS).for_each(|_| add_gap(&mut cluster));
    assert_eq!([2, 8].map(|after| through(&cluster, after, u64::MAX)), [Err(Expiry::Retention), Ok(9)]);
    assert_eq!(cluster.machine.outside.events.gaps()["b"].len(), MAX_GAPS);
}

#[test]
fn a_skip_takes_effect_once_and_survives_snapshots() {
    for kind in [Kind::Backend, Kind::Service] {
        let mut cluster = Cluster::with_backlog(kind, FeatureLevel::SKIPPED_EVENTS);
        let name = || "partner".to_owned();
        let skip = |set_at, index| OutsideCommand::Skip {
            name: name(),
            set_at: Index(set_at),
            index: Index(index),
            position: 0,
        };
        // Each step has the cursor, the events passed after it, and the backlog.
        for (command, expected) in [
            (skip(2, 4), (3, 1, 3)),
            (skip(2, 5), (3, 1, 3)),
            (skip(8, 4), (3, 1, 3)),
            (OutsideCommand::Pushed { name: name(), set_at: Index(8), through: Index(3) }, (3, 1, 3)),
            (OutsideCommand::Pushed { name: name(), set_at: Index(8), through: Index(5) }, (5, 0, 2)),
            (skip(8, 5), (5, 0, 2)),
            (skip(8, 99), (5, 0, 2)),
            (skip(8, 6), (5, 1, 1)),
            (
                OutsideCommand::Change(OutboundChange::MovePush { name: name(), start: cluster.after(Index(5)) }),
                (5, 0, 2),
            ),
        ] {
            cluster.outside(command.clone());
            cluster.restart();
            let push = &cluster.machine.outside.pushes["partner"];
            let backlog = cluster.machine.backlogs(|_| true).count().unwrap()[0].events;
            assert_eq!((push.cursor.index.0, push.passed_events, backlog), expected, "{command:?}");
        }
    }
}

#[test]
#[cfg(feature = "server")]
fn a_move_counts_the_events_that_it_skips() {
    let mut cluster = Cluster::with_backlog(Kind::Service, FeatureLevel::EVENTS);
    let count = |cluster: &Cluster, start, running| {
        cluster.machine.plan_move("partner", start, running).unwrap().count().unwrap().to_string()
    };
    let running = |set_at| Some((Index(set_at), crate::machine::EventPosition::after(Index(4))));
    assert_eq!(count(&cluster, Start::Oldest, None), "0 events");
    assert_eq!(count(&cluster, cluster.after(Index(3)), None), "1 event");
    assert_eq!(count(&cluster, Start::Now, running(2)), "3 events");
    assert_eq!(count(&cluster, Start::Now, running(1)), "5 events", "that pusher is from before a move");

    cluster.emit(&vec!["b".repeat(RETENTION_BYTES as usize / 2); 3]);
    assert_eq!(count(&cluster, Start::Oldest, None), "an unknown number of events");
    assert!(count(&cluster, Start::Now, None).starts_with("at least"));
}

//! Events, requests and webhooks of a described service. It runs in a whole machine, which keeps its streams.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::MAX_STATE_BYTES;
use crate::codec;
use crate::description::streams::EventFormat;
use crate::description::{Description, UpgradeArgument};
use crate::interface::{Call, Function, Interface, encode_arguments};
use crate::machine::{
    Budget, Caller, Command, ComponentSource, Event, Factory, Fault, Genesis, GuestFault, Key, Machine, Outcome,
    OutsideCommand, Rulings, Seed, SessionTerms,
};
use crate::protocol::{
    CommandError, Condition, DataItem, DataPart, DataRead, DataWrite, DataWritten, Delivery, Expiry, HostRefusal,
    HttpRequest, HttpResponse, ImportBatch, ImportItem, Imported, OutboundChange, Record, Start, TimerAction,
    UpgradeRefusal,
};
use crate::raft::{Entry, Payload, Upgrade};
use crate::service::limits::{
    DELIVERY_TTL_MS, FIRST_TIMER_RETRY_MS, MAX_EMITTED_BYTES, MAX_EVENT_BYTES, MAX_PENDING_REQUESTS,
    MAX_REQUEST_TIMEOUT_MS, MIN_REQUEST_TIMEOUT_MS,
};
use crate::service::{
    Completed, Functions, Invocation, KeyRange, Lifetime, PendingRequest, Returned, ServiceFactory, StoreError,
    Transaction,
};
use crate::settings::{Budgets, Settings};
use crate::types::{ClusterId, Digest, Index, SessionId, Term};

const START_MS: u64 = 1_000;
const TIMEOUT_MS: u64 = 60_000;
/// The stream into which each timer emits its name and its data.
const FIRED: &str = "fired";
/// The size of an encoded string without its text.
const TEXT_BYTES: usize = 6;
const NOTHING: [Json; 0] = [];

type Body = Box<dyn FnOnce(&mut Transaction) -> Result<(), StoreError> + Send>;
type Handler = fn(&str, &mut Transaction) -> Result<(), StoreError>;

/// What the component does next.
#[derive(Default)]
struct Script {
    /// The next call or migration.
    body: Option<Body>,
    /// Runs for each timer, after that has emitted into [`FIRED`].
    handler: Option<Handler>,
    /// The timer that then overflows the stack.
    overflowing: Option<&'static str>,
}

/// A component with one function, which follows a script.
#[derive(Clone)]
struct Build {
    interface: Arc<Interface>,
    description: Arc<Description>,
    script: Arc<Mutex<Script>>,
    quota_bytes: u64,
}

struct Cluster {
    machine: Machine,
    build: Build,
    time_ms: u64,
    /// Where the consumer of each stream continues.
    cursors: BTreeMap<String, Start>,
}

impl Functions for Build {
    fn interface(&self) -> &Arc<Interface> {
        &self.interface
    }

    fn description(&self) -> Option<&Arc<Description>> {
        Some(&self.description)
    }

    fn has_events(&self) -> bool {
        true
    }

    fn has_migration(&self) -> bool {
        self.script.lock().unwrap().body.is_some()
    }

    fn run(&self, invocation: Invocation<'_>, mut transaction: Transaction, _: Budget) -> Result<Completed, Fault> {
        let (mut script, store) = (self.script.lock().unwrap(), &mut transaction);
        let result = match invocation {
            Invocation::Call { .. } => script.body.take().unwrap()(store).map(|()| Returned::Value(None)),
            Invocation::Migrate { .. } => script.body.take().unwrap()(store).map(|()| Returned::Progress(None)),
            Invocation::Timer { name, .. } if script.overflowing == Some(name) => {
                return Err(Fault::Guest { kind: GuestFault::StackOverflow, message: String::new() });
            }
            Invocation::Timer { name, data } => {
                let timer = DataItem::Timer { name: name.to_owned(), at_ms: 0, data: data.clone() };
                let fired = json!([name, self.description.item_to_json(&timer)["data"]]);
                let emitted = store.emit(FIRED, text(&fired.to_string()));
                let handled = emitted.and_then(|()| script.handler.map_or(Ok(()), |handler| handler(name, store)));
                handled.map(|()| Returned::Value(None))
            }
            Invocation::SessionEnded { .. } => Ok(Returned::Value(None)),
            Invocation::Convert { table, rows } => {
                let version = self.description.table(table).unwrap().version;
                Ok(Returned::Rows(rows.iter().map(|row| [&[version], &row[1..]].concat().into()).collect()))
            }
            Invocation::IndexKeys { .. } => unreachable!("it has no computed index"),
        };
        Ok(Completed { transaction, result: result.map_err(|error| error.to_string()), fuel: 0 })
    }
}

impl ComponentSource for Build {
    fn factory(&mut self, _component: Digest, _budgets: Budgets) -> Result<Factory, Fault> {
        Ok(Factory::Service(ServiceFactory::new(Arc::new(self.clone()), self.quota_bytes)))
    }
}

impl Cluster {
    fn start() -> Self {
        Self::with_quota(MAX_STATE_BYTES)
    }

    fn with_quota(quota_bytes: u64) -> Self {
        let functions = [("run".to_owned(), Function::default())].into();
        let interface = Arc::new(Interface { functions, ..Interface::default() });
        let mut build = Build { interface, description: parse(&first()), script: Arc::default(), quota_bytes };

        let component = Digest::of(b"outside");
        let genesis = Genesis { cluster: ClusterId(1), component, config: Bytes::new(), settings: Settings::default() };
        let machine = Machine::start(genesis, &build.factory(component, Budgets::default()).unwrap()).unwrap();
        let mut cluster = Self { machine, build, time_ms: START_MS, cursors: BTreeMap::new() };
        cluster.apply(&Command::SetSeed { by: None, seed: Seed::new([1; 32]) });
        cluster
    }

    fn try_apply(&mut self, payload: Payload) -> Result<Outcome, Fault> {
        let entry = Entry { term: Term(1), index: self.machine.applied().index.next(), time_ms: self.time_ms, payload };
        Ok(self.machine.apply_transaction(&entry, &Rulings::default(), &mut self.build)?.remove(0).outcome)
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.try_apply(Payload::Data(command.encode())).unwrap()
    }

    fn write(&mut self, command: &Command) -> Result<Bytes, String> {
        match self.apply(command) {
            Outcome::Written(Ok(reply)) => Ok(reply),
            Outcome::Written(Err(CommandError::Refused(reason))) => Err(reason),
            other => panic!("{other:?}"),
        }
    }

    fn script(&self, body: impl FnOnce(&mut Transaction) -> Result<(), StoreError> + Send + 'static) {
        self.build.script.lock().unwrap().body = Some(Box::new(body));
    }

    fn handle_with(&self, handler: Option<Handler>) {
        self.build.script.lock().unwrap().handler = handler;
    }

    fn call(
        &mut self,
        body: impl FnOnce(&mut Transaction) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), String> {
        self.script(body);
        self.write(&Command::Write { data: run() }).map(drop)
    }

    fn outside(&mut self, command: OutsideCommand) -> Result<(), String> {
        self.write(&Command::Outside { by: None, command: Box::new(command) }).map(drop)
    }

    /// Sends a request in a call of its own, and returns its ID.
    fn charge(&mut self, order: u8) -> u64 {
        self.call(move |store| charge(store, order)).unwrap();
        self.pending().last().unwrap().id
    }

    fn respond(&mut self, id: u64, status: u16) {
        let headers = vec![("a".to_owned(), "b".to_owned())];
        let response = HttpResponse { status, headers, body: Bytes::from_static(b"ok"), is_truncated: false };
        self.outside(OutsideCommand::Responses(vec![(id, response)])).unwrap();
    }

    fn deliver(&mut self, kind: &str, id: &str) -> Result<(), String> {
        self.outside(OutsideCommand::Webhook(delivery(kind, id)))
    }

    fn change_timer(&mut self, name: &str, action: TimerAction) {
        let outcome = self.apply(&Command::ChangeTimer { by: None, name: name.to_owned(), action });
        assert_eq!(outcome, Outcome::TimerChanged);
    }

    fn import(&mut self, items: &[Json]) -> Imported {
        let item = |json| ImportItem::new(self.build.description.item_from_json(json).unwrap(), Condition::Always);
        let batch = ImportBatch { items: items.iter().map(item).collect(), ..ImportBatch::default() };
        codec::decode(&self.write(&Command::Import { by: None, batch }).unwrap()).unwrap()
    }

    /// Upgrades to the first description with an edit. The script's body is the migration, if there is one.
    fn upgrade(&mut self, edit: impl FnOnce(&mut Json), drop: &[&str]) -> Result<(), String> {
        let mut description = first();
        edit(&mut description);
        let before = std::mem::replace(&mut self.build.description, parse(&description));

        let argument = UpgradeArgument { drop: drop.iter().map(|name| (*name).to_owned()).collect(), migration: None };
        let component = self.machine.component();
        let upgrade = Upgrade { from: component, to: component, migration: argument.encode() };
        match self.try_apply(Payload::Upgrade(upgrade.into())).unwrap() {
            Outcome::Upgraded { .. } => Ok(()),
            Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)) => {
                self.build.description = before;
                Err(reason)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Lets time pass, and does all that is due.
    fn wait(&mut self, ms: u64) {
        self.time_ms += ms;
        while self.machine.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= self.time_ms) {
            self.apply(&Command::AdvanceTime);
        }
    }

    /// The events of a stream since the last call, grouped by their entries. After an error, it continues with the oldest.
    fn entries(&mut self, stream: &str) -> Result<Vec<Vec<Json>>, Expiry> {
        let (view, now) = (self.machine.stream(stream).unwrap(), self.machine.cursor());
        let start = self.cursors.entry(stream.to_owned()).or_insert(Start::After(now.at(Index::ZERO)));
        let mut entries = Vec::new();
        while *start != Start::After(now) {
            let mut page = view.read(*start, now.index()).unwrap().inspect_err(|_| *start = Start::Oldest)?;
            let format = EventFormat::parse(&page.format).unwrap();
            while let Some(Record { events, .. }) = Record::take(&mut page.records) {
                entries.push(events.iter().map(|event| format.as_ref().unwrap().to_json(event).unwrap()).collect());
            }
            *start = Start::After(now.at(page.through));
        }
        Ok(entries)
    }

    fn events(&mut self, stream: &str) -> Vec<Json> {
        self.entries(stream).unwrap().concat()
    }

    /// The names and the data of the timers that have committed since the last call.
    fn fired(&mut self) -> Vec<Json> {
        self.events(FIRED).iter().map(|event| serde_json::from_str(event.as_str().unwrap()).unwrap()).collect()
    }

    /// The IDs of the webhooks whose handlers commit now.
    fn handled_webhooks(&mut self) -> Vec<Json> {
        self.wait(0);
        self.fired().iter().map(|timer| timer[1][0].clone()).collect()
    }

    fn pending(&self) -> Vec<PendingRequest> {
        let state = self.machine.outbound().state.unwrap();
        let requests: Vec<_> = state.requests_after(0).map(Result::unwrap).collect();
        assert_eq!(state.pending_requests().unwrap(), requests.len() as u64);
        requests
    }

    fn export(&self) -> Vec<Json> {
        let mut lines = Vec::new();
        let mut sink = |part| {
            let DataPart::Items(items) = part else { panic!("{part:?}") };
            lines.extend(items.iter().map(|item| self.build.description.item_to_json(item)));
            Ok(())
        };
        self.machine.service().unwrap().view().read_data(self.time_ms, &DataRead::All, &mut sink).unwrap();
        lines
    }

    fn size_bytes(&self) -> u64 {
        self.machine.service().unwrap().usage().bytes
    }

    /// Writes to the table without a stream until not even the shortest row fits.
    fn fill(&mut self) {
        let mut size_bytes = 1 << 20;
        for number in 0..=u8::MAX {
            while self.call(move |store| store.put(key("quiet", number), row(&"x".repeat(size_bytes)))).is_err() {
                if size_bytes == 0 {
                    return;
                }
                size_bytes /= 2;
            }
        }
        panic!("the quota has no end");
    }
}

fn first() -> Json {
    let headers = json!({ "list": { "tuple": ["string", "string"] } });
    let response = json!({ "option": { "tuple": ["u16", headers, "bytes", "bool"] } });
    let webhook = json!({ "tuple": ["string", headers, "bytes"] });
    json!({
        "tables": [
            { "name": "notes", "key": "u8", "row": "string", "changes": "users" },
            { "name": "quiet", "key": "u8", "row": "string" },
        ],
        "streams": [
            { "name": FIRED, "data": "string", "readers": "users" },
            { "name": "news", "data": "string", "readers": "users" },
        ],
        "timers": [
            { "name": "charge", "data": { "tuple": [order_type(), response] }, "endpoint": "payments" },
            { "name": "refund", "data": { "tuple": ["u8", response] }, "endpoint": "payments" },
            { "name": "mail", "data": { "tuple": ["u8", response] }, "endpoint": "mailer" },
            { "name": "paid", "data": webhook, "webhook": { "secret": "provider" } },
            { "name": "bounced", "data": webhook, "webhook": { "secret": "provider" } },
            { "name": "plain", "data": "u8" },
        ],
    })
}

fn order_type() -> Json {
    json!({ "record": [{ "name": "order", "type": "u8" }, { "name": "note", "type": "string" }] })
}

fn parse(description: &Json) -> Arc<Description> {
    Arc::new(Description::parse(&description.to_string()).unwrap())
}

/// A call of the only function.
fn run() -> Bytes {
    let (digest, arguments) = (Function::default().digest(), encode_arguments(&[]));
    Call { window: 1, function: "run".to_owned(), digest, arguments }.encode()
}

fn text(text: &str) -> Bytes {
    [&[16, 8][..], &u32::try_from(text.len()).unwrap().to_le_bytes(), text.as_bytes()].concat().into()
}

/// An encoded integer.
fn small(number: u8) -> Bytes {
    vec![128 + number].into()
}

fn key(table: &str, key: u8) -> Key {
    [table.as_bytes(), &[0, key]].concat().into()
}

fn row(note: &str) -> Bytes {
    [&[1], &text(note)[..]].concat().into()
}

fn written(key: u8, note: &str) -> Json {
    json!({ "table": "notes", "key": key, "row": note })
}

fn deleted(key: u8) -> Json {
    json!({ "table": "notes", "key": key, "deleted": true })
}

fn with(mut line: Json, name: &str, value: u64) -> Json {
    line[name] = json!(value);
    line
}

fn post() -> HttpRequest {
    HttpRequest { method: "POST".to_owned(), path: "/a".to_owned(), headers: Vec::new(), body: Bytes::new() }
}

fn charge(store: &mut Transaction, order: u8) -> Result<(), StoreError> {
    let state = [b"\x13\x14\x85order", &small(order)[..], b"\x14\x84note", &text("n"), &[0]].concat();
    store.send("charge", post(), TIMEOUT_MS, &state).map(drop)
}

fn timer_of(id: u64) -> String {
    format!("charge/request-{id}")
}

/// The timer of a request, as [`Cluster::fired`] shows it.
fn outcome(id: u64, order: u8, status: Option<u16>) -> Json {
    let response = status.map(|status| json!([status, [["a", "b"]], "b2s=", false]));
    json!([timer_of(id), [{ "order": order, "note": "n" }, response]])
}

fn delivery(kind: &str, id: &str) -> Delivery {
    let (headers, body) = (vec![("a".to_owned(), "b".to_owned())], Bytes::from_static(b"ok"));
    Delivery { kind: kind.to_owned(), secret: "provider".to_owned(), id: id.to_owned(), headers, body }
}

fn fail() -> Result<(), StoreError> {
    Err(StoreError::Refused("it fails".to_owned()))
}

#[track_caller]
fn assert_refused(result: Result<(), String>, cause: &str) {
    assert!(result.as_ref().is_err_and(|reason| reason.contains(cause)), "{cause}: {result:?}");
}

#[test]
fn a_call_emits_the_final_state_of_each_row_that_it_changes_in_the_order_of_the_keys() {
    let mut cluster = Cluster::start();
    let writes = [("notes", 3, "c"), ("notes", 1, "first"), ("quiet", 2, "q"), ("notes", 2, "b"), ("notes", 1, "a")];
    let write = move |store: &mut Transaction| {
        writes.into_iter().try_for_each(|(table, number, note)| store.put(key(table, number), row(note)))
    };
    cluster.call(write).unwrap();
    cluster.call(|store| store.delete(&key("notes", 2))).unwrap();
    cluster.call(|store| store.delete_range(&KeyRange { start: key("notes", 0), end: Some(key("quiet", 9)) })).unwrap();

    let entries =
        [vec![written(1, "a"), written(2, "b"), written(3, "c")], vec![deleted(2)], vec![deleted(1), deleted(3)]];
    assert_eq!(cluster.entries("notes").unwrap(), entries);
    assert!(cluster.machine.stream("quiet").is_none());
}

#[test]
fn a_failed_call_emits_and_sends_nothing() {
    let mut cluster = Cluster::start();
    let act = |store: &mut Transaction| {
        store.put(key("notes", 1), row("a"))?;
        store.emit("news", text("a"))?;
        charge(store, 1)
    };
    assert_refused(cluster.call(move |store| act(store).and(fail())), "it fails");
    assert_eq!([cluster.events("notes"), cluster.events("news")], [NOTHING; 2]);
    assert_eq!((cluster.pending(), cluster.machine.next_deadline_ms()), (Vec::new(), None));

    cluster.call(act).unwrap();
    assert_eq!([cluster.events("notes"), cluster.events("news")], [[written(1, "a")], [json!("a")]]);
    assert_eq!(cluster.pending().len(), 1);
}

#[test]
fn the_changes_of_a_table_have_the_lifetimes_of_its_export_and_include_their_ends() {
    let mut cluster = Cluster::start();
    cluster.apply(&Command::OpenSession(SessionTerms {
        identity: "zraft://client/a".to_owned(),
        secret: Digest::of(b""),
        timeout_ms: TIMEOUT_MS,
    }));
    let session = cluster.machine.applied().index.0;
    let lifetimes =
        [Lifetime::Until(2_000), Lifetime::Session(session), Lifetime::Until(2_000), Lifetime::Until(2_000)];
    let write = move |store: &mut Transaction| {
        (1..).zip(lifetimes).try_for_each(|(number, it)| store.put_for(key("notes", number), row("a"), it).map(drop))
    };
    cluster.call(write).unwrap();
    let expiring = |number, note| with(written(number, note), "expires_ms", 2_000);
    let lines = [expiring(1, "a"), with(written(2, "a"), "session", session), expiring(3, "a"), expiring(4, "a")];
    assert_eq!([cluster.events("notes"), cluster.export()], [lines.clone(), lines]);

    // The write has the same lifetime as before, so it stores none.
    cluster.call(|store| store.put_for(key("notes", 1), row("b"), Lifetime::Until(2_000)).map(drop)).unwrap();
    cluster.call(|store| store.set_lifetime(&key("notes", 3), Some(Lifetime::Until(9_000))).map(drop)).unwrap();
    cluster.call(|store| store.put(key("notes", 4), row("b"))).unwrap();
    assert_eq!(
        cluster.events("notes"),
        [expiring(1, "b"), with(written(3, "a"), "expires_ms", 9_000), written(4, "b")]
    );

    cluster.wait(1_000);
    assert_eq!(cluster.events("notes"), [deleted(1)]);
    cluster.apply(&Command::CloseSession { session: SessionId(session) });
    assert_eq!(cluster.events("notes"), [deleted(2)]);
}

#[test]
fn imports_and_migrations_are_changes_like_any_other() {
    let mut cluster = Cluster::start();
    let lines = [with(written(1, "a"), "expires_ms", 9_000), written(2, "b")];
    assert!(matches!(cluster.import(&lines), Imported::Done { .. }));
    let refused = cluster.import(&[written(3, "c"), json!({ "raw_key": "cg==", "raw_value": "" })]);
    assert!(matches!(refused, Imported::Refused { .. }), "{refused:?}");
    assert_eq!(cluster.entries("notes").unwrap(), [lines]);

    let migrate = |store: &mut Transaction| store.put(key("notes", 1), row("new")).and(store.delete(&key("notes", 2)));
    cluster.script(move |store| migrate(store).and(fail()));
    assert_refused(cluster.upgrade(|_| {}, &[]), "it fails");
    cluster.script(migrate);
    cluster.upgrade(|_| {}, &[]).unwrap();
    assert_eq!(cluster.entries("notes").unwrap(), [[with(written(1, "new"), "expires_ms", 9_000), deleted(2)]]);
}

#[test]
fn a_table_begins_its_stream_anew_only_if_its_types_or_its_version_change() {
    let index = json!([{ "name": "by-key", "key": "u8", "fields": ["$key"] }]);
    let edits = [
        ("indexes", index, true),
        ("changes", json!("admins"), true),
        ("row", json!({ "option": "string" }), false),
        ("version", json!(2), false),
    ];
    for (name, value, continues) in edits {
        let mut cluster = Cluster::start();
        cluster.call(|store| store.put(key("notes", 1), row("a")).and(store.emit("news", text("a")))).unwrap();
        cluster.upgrade(|description| description["tables"][0][name] = value, &[]).unwrap();
        let expected = if continues { Ok(vec![vec![written(1, "a")]]) } else { Err(Expiry::Upgrade) };
        assert_eq!(cluster.entries("notes"), expected, "{name}");

        cluster.import(&[written(2, "b")]);
        assert_eq!(cluster.events("notes"), [written(2, "b")], "{name}");
        assert_eq!(cluster.events("news"), ["a"], "other streams continue");
    }
}

#[test]
fn an_entry_that_changes_too_much_of_a_table_begins_its_stream_anew() {
    let mut cluster = Cluster::with_quota(1 << 30);
    let rows = u8::try_from(Event::MAX_ENTRY_BYTES / 1_000_000).unwrap();
    let write = |rows: u8| {
        move |store: &mut Transaction| {
            (0..rows).try_for_each(|number| store.put(key("notes", number), row(&"x".repeat(1_000_000))))
        }
    };
    cluster.call(write(rows)).unwrap();
    assert_eq!(cluster.events("notes").len(), usize::from(rows));

    cluster.call(write(rows + 1)).unwrap();
    assert_eq!(cluster.entries("notes"), Err(Expiry::TooLarge));
    cluster.call(|store| store.delete(&key("notes", 0))).unwrap();
    assert_eq!(cluster.events("notes"), [deleted(0)]);
}

#[test]
fn old_events_keep_their_form_after_the_type_of_their_stream_has_changed() {
    let mut cluster = Cluster::start();
    cluster.call(|store| store.emit("news", text("a"))).unwrap();
    cluster.upgrade(|description| description["streams"][1]["data"] = json!("u8"), &[]).unwrap();
    assert_refused(cluster.call(|store| store.emit("news", text("b"))), "does not have the type of the stream news");
    cluster.call(|store| store.emit("news", small(7))).unwrap();
    assert_eq!(cluster.events("news"), [json!("a"), json!(7)]);
}

fn set_plain_timers(cluster: &mut Cluster, count: u8) {
    let set = move |store: &mut Transaction| {
        (0..count).try_for_each(|number| store.set_timer(&format!("plain/{number}"), START_MS + 1, small(number)))
    };
    cluster.call(set).unwrap();
}

#[test]
fn of_the_timers_of_one_entry_only_those_that_commit_emit() {
    let mut cluster = Cluster::start();
    set_plain_timers(&mut cluster, 3);
    cluster.handle_with(Some(|name, store| {
        store.emit("news", text(name))?;
        if name == "plain/1" { store.put(key("notes", 1), row("a")).and(fail()) } else { Ok(()) }
    }));
    cluster.wait(1);
    assert_eq!(cluster.entries("news").unwrap(), [["plain/0", "plain/2"]]);
    assert_eq!(cluster.events("notes"), NOTHING);

    cluster.handle_with(Some(|name, store| store.emit("news", text(name))));
    cluster.wait(FIRST_TIMER_RETRY_MS);
    assert_eq!(cluster.events("news"), ["plain/1"]);
}

#[test]
fn a_fault_takes_back_the_events_of_the_earlier_timers_of_its_entry() {
    let mut cluster = Cluster::start();
    set_plain_timers(&mut cluster, 2);
    cluster.time_ms += 1;
    cluster.build.script.lock().unwrap().overflowing = Some("plain/1");
    assert!(cluster.try_apply(Payload::Data(Command::AdvanceTime.encode())).is_err());

    cluster.build.script.lock().unwrap().overflowing = None;
    cluster.wait(0);
    assert_eq!(cluster.fired(), [json!(["plain/0", 0]), json!(["plain/1", 1])]);
}

#[test]
fn timers_that_emit_much_spread_over_entries_and_leave_no_gap() {
    let mut cluster = Cluster::start();
    set_plain_timers(&mut cluster, 9);
    cluster.handle_with(Some(|_, store| store.emit("news", text(&"x".repeat(MAX_EVENT_BYTES - TEXT_BYTES)))));
    cluster.wait(1);
    assert_eq!(cluster.entries("news").unwrap().iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 2, 2, 1]);
}

#[test]
fn events_are_limited_in_their_stream_their_type_and_their_size() {
    let mut cluster = Cluster::start();
    let mut emit = |stream: &'static str, events: Vec<Bytes>| {
        // The component cannot save its call by ignoring the error.
        cluster.call(move |store| {
            events.into_iter().for_each(|event| drop(store.emit(stream, event)));
            Ok(())
        })
    };
    let of_size = |bytes: usize| text(&"x".repeat(bytes - TEXT_BYTES));
    assert_refused(emit("other", vec![text("a")]), "the stream \"other\", which its description lacks");
    assert_refused(emit("notes", vec![text("a")]), "the stream \"notes\", which its description lacks");
    assert_refused(emit("news", vec![text("a"), small(1)]), "does not have the type");
    assert_refused(emit("news", vec![of_size(MAX_EVENT_BYTES + 1)]), "an event may have");

    let mut events = vec![of_size(MAX_EVENT_BYTES); 3];
    let rest_bytes = MAX_EMITTED_BYTES - 3 * MAX_EVENT_BYTES - 4 * Event::OVERHEAD_BYTES;
    assert_refused(emit("news", [&events[..], &[of_size(rest_bytes + 1)]].concat()), "the events of a call may have");
    events.push(of_size(rest_bytes));
    emit("news", events).unwrap();
    assert_eq!(cluster.events("news").len(), 4);
}

#[test]
fn queries_and_migrations_neither_emit_nor_send() {
    let emit = |store: &mut Transaction| store.emit("news", text("a"));
    let send = |store: &mut Transaction| charge(store, 1);
    let mut cluster = Cluster::start();
    for (body, action) in [(emit as fn(&mut Transaction) -> _, "emit an event"), (send, "send a request")] {
        cluster.script(body);
        let answer = cluster.machine.view().unwrap().query(&Caller::default(), &run()).unwrap();
        assert_eq!(answer.reply, Err(HostRefusal::QueryWrites.encode()));

        cluster.script(body);
        assert_refused(cluster.upgrade(|_| {}, &[]), &format!("a migration cannot {action}"));
    }
    assert_eq!((cluster.events("news"), cluster.pending()), (Vec::new(), Vec::new()));
}

#[test]
fn a_request_needs_a_kind_a_state_of_its_type_a_timeout_and_a_path_below_its_endpoint() {
    let mut cluster = Cluster::start();
    let mut send = |kind: &'static str, request, timeout_ms, state: Bytes| {
        cluster.call(move |store| store.send(kind, request, timeout_ms, &state).map(drop))
    };
    for kind in ["other", "plain", "paid"] {
        assert_refused(send(kind, post(), TIMEOUT_MS, small(1)), "the kind of request");
    }
    assert_refused(send("mail", post(), TIMEOUT_MS, text("a")), "does not have the type of mail");
    assert_refused(send("mail", HttpRequest { path: "/..".to_owned(), ..post() }, TIMEOUT_MS, small(1)), "the path");
    assert_refused(send("mail", post(), MIN_REQUEST_TIMEOUT_MS - 1, small(1)), "the timeout");
    assert_refused(send("mail", post(), MAX_REQUEST_TIMEOUT_MS + 1, small(1)), "the timeout");

    send("mail", post(), MIN_REQUEST_TIMEOUT_MS, small(1)).unwrap();
    send("mail", post(), MAX_REQUEST_TIMEOUT_MS, small(1)).unwrap();
    let timeouts: Vec<_> = cluster.pending().iter().map(|request| request.deadline_ms - START_MS).collect();
    assert_eq!(timeouts, [MIN_REQUEST_TIMEOUT_MS, MAX_REQUEST_TIMEOUT_MS]);
}

#[test]
fn the_first_of_a_response_a_deadline_and_an_operator_decides_a_request() {
    let mut cluster = Cluster::start();
    let [answered, dropped, expired] = [1, 2, 3].map(|order| cluster.charge(order));
    let drop_request = |id| OutsideCommand::Change(OutboundChange::DropRequest { id });
    cluster.respond(answered, 402);
    cluster.respond(answered, 200);
    assert_refused(cluster.outside(drop_request(answered)), "no request");
    cluster.outside(drop_request(dropped)).unwrap();
    cluster.respond(dropped, 200);
    assert_eq!(cluster.pending().len(), 1);
    cluster.wait(TIMEOUT_MS - 1);
    assert_eq!(cluster.fired(), [outcome(answered, 1, Some(402)), outcome(dropped, 2, None)]);

    cluster.wait(1);
    assert_eq!(cluster.fired(), [outcome(expired, 3, None)]);
    [answered, dropped, expired].into_iter().for_each(|id| cluster.respond(id, 200));
    assert_eq!((cluster.pending(), cluster.machine.next_deadline_ms()), (Vec::new(), None));
}

#[test]
fn a_failing_handler_is_retried_with_the_same_outcome_and_nothing_is_sent_again() {
    let mut cluster = Cluster::start();
    let [answered, expired] = [1, 2].map(|order| cluster.charge(order));
    cluster.handle_with(Some(|_, store| charge(store, 9).and(fail())));
    cluster.respond(answered, 201);
    cluster.wait(TIMEOUT_MS);
    assert_eq!((cluster.fired(), cluster.pending()), (Vec::new(), Vec::new()));

    [answered, expired].into_iter().for_each(|id| cluster.respond(id, 200));
    cluster.handle_with(None);
    cluster.wait(FIRST_TIMER_RETRY_MS);
    assert_eq!(cluster.fired(), [outcome(answered, 1, Some(201)), outcome(expired, 2, None)]);
    assert_eq!(cluster.machine.next_deadline_ms(), None);
}

#[test]
fn each_endpoint_has_its_own_limit_of_pending_requests_with_different_keys() {
    let mut cluster = Cluster::with_quota(1 << 30);
    let send = |kind| move |store: &mut Transaction| store.send(kind, post(), TIMEOUT_MS, &small(1)).map(drop);
    cluster.call(move |store| (1..MAX_PENDING_REQUESTS).try_for_each(|_| send("refund")(store))).unwrap();
    let last = cluster.charge(1);
    assert_refused(cluster.call(send("refund")), "the endpoint payments has 10000 pending requests");
    cluster.call(send("mail")).unwrap();

    cluster.respond(last, 200);
    cluster.call(send("refund")).unwrap();
    let keys: BTreeMap<_, _> = cluster.pending().into_iter().map(|request| (request.key, request.id)).collect();
    assert_eq!(keys.len() as u64, MAX_PENDING_REQUESTS + 1);
}

#[test]
fn an_upgrade_that_trims_the_state_of_requests_keeps_them_and_their_responses() {
    let mut cluster = Cluster::start();
    let [answered, waiting] = [1, 2].map(|order| cluster.charge(order));
    cluster.respond(answered, 201);
    let pending = cluster.pending();

    let trim = |description: &mut Json| {
        description["timers"][0]["data"]["tuple"][0] = json!({ "record": [{ "name": "order", "type": "u8" }] });
    };
    assert_refused(cluster.upgrade(trim, &[]), "charge.note is removed");
    cluster.upgrade(trim, &["charge.note"]).unwrap();
    assert_eq!(cluster.pending(), pending);

    cluster.respond(waiting, 202);
    cluster.wait(0);
    let mut expected = [outcome(answered, 1, Some(201)), outcome(waiting, 2, Some(202))];
    expected.iter_mut().for_each(|timer| drop(timer[1][0].as_object_mut().unwrap().remove("note")));
    assert_eq!(cluster.fired(), expected);
}

#[test]
fn an_upgrade_drops_a_kind_with_pending_requests_only_if_told_to() {
    let mut cluster = Cluster::start();
    cluster.call(|store| store.send("refund", post(), 2 * TIMEOUT_MS, &small(1)).map(drop)).unwrap();
    let kept = cluster.pending();
    let id = cluster.charge(1);

    let remove = |description: &mut Json| drop(description["timers"].as_array_mut().unwrap().remove(0));
    assert_refused(cluster.upgrade(remove, &[]), "--drop charge");
    assert_eq!(cluster.pending().len(), 2);
    cluster.upgrade(remove, &["charge"]).unwrap();
    assert_eq!(cluster.pending(), kept);

    cluster.respond(id, 200);
    assert_eq!(cluster.machine.next_deadline_ms(), Some(kept[0].deadline_ms));
}

#[test]
fn an_operator_who_runs_or_drops_the_timer_of_a_request_ends_the_request() {
    let mut cluster = Cluster::start();
    let [run, dropped] = [1, 2].map(|order| cluster.charge(order));
    cluster.change_timer(&timer_of(run), TimerAction::Run);
    cluster.change_timer(&timer_of(dropped), TimerAction::Drop);
    assert_eq!(cluster.pending(), []);

    [run, dropped].into_iter().for_each(|id| cluster.respond(id, 200));
    cluster.wait(TIMEOUT_MS);
    assert_eq!(cluster.fired(), [outcome(run, 1, None)]);
}

#[test]
fn a_component_cannot_touch_the_timers_of_requests_and_webhooks() {
    let mut cluster = Cluster::start();
    let id = cluster.charge(1);
    for name in [timer_of(id), "paid/webhook-1".to_owned()] {
        let same = name.clone();
        assert_refused(cluster.call(move |store| store.cancel_timer(&name)), "only the host");
        assert_refused(cluster.call(move |store| store.set_timer(&same, 0, small(1))), "only the host");
    }

    // A timer of another kind can look like that of the request.
    let name = format!("plain/request-{id}");
    cluster.call(move |store| store.set_timer(&name, 0, small(1)).and(store.cancel_timer(&name))).unwrap();
    assert_eq!(cluster.pending().len(), 1);
}

#[test]
fn a_full_quota_refuses_requests_and_webhooks_but_neither_events_nor_responses() {
    let mut cluster = Cluster::with_quota(4_000);
    let id = cluster.charge(1);
    cluster.deliver("paid", "early").unwrap();
    assert_eq!(cluster.handled_webhooks(), ["early"]);
    cluster.fill();

    let full = HostRefusal::state_full(4_000).encode();
    assert_eq!(cluster.call(|store| charge(store, 2)), Err(full.clone()));
    assert_eq!(cluster.deliver("paid", "late"), Err(full));
    cluster.deliver("paid", "early").unwrap();
    cluster.call(|store| store.emit("news", text(&"x".repeat(100_000)))).unwrap();

    let body = vec![0; 9_000].into();
    let response = HttpResponse { status: 200, headers: Vec::new(), body, is_truncated: true };
    cluster.outside(OutsideCommand::Responses(vec![(id, response)])).unwrap();
    cluster.handle_with(Some(|_, store| store.put(key("notes", 1), row("paid"))));
    cluster.wait(0);
    assert_eq!(
        cluster.fired(),
        [json!([timer_of(id), [{ "order": 1, "note": "n" }, [200, [], "A".repeat(12_000), true]]])]
    );

    cluster.call(|store| store.delete(&key("quiet", 0))).unwrap();
    cluster.deliver("paid", "late").unwrap();
    assert_eq!(cluster.handled_webhooks(), ["late"], "a refused webhook is not remembered");
}

#[test]
fn a_webhook_runs_once_for_each_kind_and_id() {
    let mut cluster = Cluster::start();
    cluster.deliver("paid", "a").unwrap();
    cluster.deliver("paid", "a").unwrap();
    cluster.handle_with(Some(|_, _| fail()));
    assert_eq!(cluster.handled_webhooks(), NOTHING);
    cluster.deliver("paid", "a").unwrap();

    cluster.handle_with(None);
    cluster.wait(FIRST_TIMER_RETRY_MS);
    let [timer] = &cluster.fired()[..] else { panic!("not one handler") };
    assert!(timer[0].as_str().unwrap().starts_with("paid/webhook-"), "{timer}");
    assert_eq!(timer[1], json!(["a", [["a", "b"]], "b2s="]));

    cluster.upgrade(|_| {}, &[]).unwrap();
    [("paid", "a"), ("bounced", "a"), ("paid", "b")]
        .into_iter()
        .for_each(|(kind, id)| cluster.deliver(kind, id).unwrap());
    assert_eq!(cluster.handled_webhooks(), ["a", "b"]);
}

#[test]
fn a_webhook_is_refused_unless_its_kind_has_the_secret_that_has_verified_it() {
    let mut cluster = Cluster::start();
    cluster.upgrade(|description| description["timers"][3]["webhook"]["secret"] = json!("other"), &[]).unwrap();
    for kind in ["paid", "plain", "charge", "other"] {
        assert_refused(cluster.deliver(kind, "a"), "an upgrade has changed");
    }
    cluster.outside(OutsideCommand::Webhook(Delivery { secret: "other".to_owned(), ..delivery("paid", "a") })).unwrap();
    assert_eq!(cluster.handled_webhooks(), ["a"]);
}

#[test]
fn later_webhooks_forget_the_ids_that_are_older_than_seven_days() {
    let mut cluster = Cluster::start();
    cluster.deliver("paid", "a").unwrap();
    cluster.wait(DELIVERY_TTL_MS);
    ["b", "a"].into_iter().for_each(|id| cluster.deliver("paid", id).unwrap());
    assert_eq!(cluster.handled_webhooks(), ["a", "b"]);
    let two_ids_bytes = cluster.size_bytes();

    cluster.wait(1);
    cluster.deliver("paid", "c").unwrap();
    assert_eq!(cluster.handled_webhooks(), ["c"]);
    assert_eq!(cluster.size_bytes(), two_ids_bytes);
    ["a", "b"].into_iter().for_each(|id| cluster.deliver("paid", id).unwrap());
    assert_eq!(cluster.handled_webhooks(), ["a"]);
}

#[test]
fn exports_omit_and_imports_refuse_the_timers_of_requests_and_webhooks() {
    let mut cluster = Cluster::start();
    let [_, answered] = [1, 2].map(|order| cluster.charge(order));
    cluster.respond(answered, 200);
    cluster.deliver("paid", "a").unwrap();
    let plain = json!({ "timer": "plain/1", "at_ms": 9_000, "data": 1 });
    cluster.import(std::slice::from_ref(&plain));
    assert_eq!(cluster.export(), [plain]);

    for (name, data) in [("mail/request-9", json!([1, null])), ("paid/webhook-9", json!(["b", [], ""]))] {
        let line = json!({ "timer": name, "at_ms": 0, "data": data });
        let write = DataWrite::Import(vec![cluster.build.description.item_from_json(&line).unwrap()]);
        let written = codec::decode(&cluster.write(&Command::WriteData { by: None, write }).unwrap()).unwrap();
        assert!(
            matches!(&written, DataWritten::Refused { reason, .. } if reason.contains("second time")),
            "{written:?}"
        );
        let imported = cluster.import(&[line]);
        assert!(
            matches!(&imported, Imported::Refused { reason, .. } if reason.contains("second time")),
            "{imported:?}"
        );
    }
    assert_eq!(cluster.machine.service().unwrap().usage().timers, 4);
}

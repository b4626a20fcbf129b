//! Events, requests and webhooks of a described service. It runs in a whole machine, which keeps its streams.

mod events;
mod ownership;
mod requests;
mod webhooks;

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
    MAX_REQUEST_TIMEOUT_MS, MIN_REQUEST_TIMEOUT_MS, RESPONSE_HEADROOM_BYTES,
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

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        _: Budget,
    ) -> Result<Completed, Fault> {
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
        let mut applied = Vec::new();
        self.machine.apply_transaction(&entry, &Rulings::default(), &mut self.build, &mut applied)?;
        Ok(applied.remove(0).outcome)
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

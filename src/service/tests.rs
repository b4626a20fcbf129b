//! Tests of services in native code.

mod described;
mod events;
mod layers;
mod lifetimes;
mod outside;
mod replicas;
mod timers;
mod transactions;
mod upgrades;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::interface::Value;
use crate::machine::{BackendCommand, BackendOutcome, Fault, Key, Moment, Origin, StartError};
use crate::protocol::BackendFault;
use crate::service::Service;
use crate::service::testing::Seats;
use crate::service::{Base, Change, KeyRange, Order, Scratch, ServiceFactory, State, VERSION};

const MAX_STATE_BYTES: u64 = 1 << 20;

/// A base in memory, which returns small pages.
struct TestBase(BTreeMap<Key, Bytes>);

impl Base for TestBase {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, String> {
        Ok(self.0.get(key).cloned())
    }

    fn range(&self, range: &KeyRange, order: Order, limit: usize) -> Result<Vec<(Key, Bytes)>, String> {
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let found = self.0.range::<Key, _>((Bound::Included(&range.start), end));
        let own = |(key, value): (&Key, &Bytes)| (key.clone(), value.clone());
        Ok(match order {
            Order::Ascending => found.take(limit.min(3)).map(own).collect(),
            Order::Descending => found.rev().take(limit.min(3)).map(own).collect(),
        })
    }

    fn scratch(&self) -> Result<Option<Box<dyn Scratch>>, String> {
        Ok(Some(Box::new(Self(BTreeMap::new()))))
    }
}

impl Scratch for TestBase {
    fn write(&mut self, changes: &mut dyn Iterator<Item = Change>) -> Result<Arc<dyn Base>, String> {
        changes.for_each(|change| make(&mut self.0, change));
        Ok(Arc::new(Self(self.0.clone())))
    }
}

/// The base that results from committing the frozen part of a state.
fn next_base(base: &BTreeMap<Key, Bytes>, state: &State) -> BTreeMap<Key, Bytes> {
    let mut next = base.clone();
    state.frozen().for_each(|change| make(&mut next, change.unwrap()));
    next
}

fn make(entries: &mut BTreeMap<Key, Bytes>, change: Change) {
    match change {
        Change::Put(key, value) => drop(entries.insert(key, value)),
        Change::Delete(start, end) => entries.extract_if(start..end, |_, _| true).for_each(drop),
    }
}

fn at(index: u64, time_ms: u64) -> Moment {
    Moment { index, time_ms }
}

fn factory() -> ServiceFactory {
    ServiceFactory::new(Arc::new(Seats::default()), MAX_STATE_BYTES)
}

fn new_service() -> Service {
    with_state(State::default())
}

fn with_state(state: State) -> Service {
    factory().start(Bytes::from_static(b"config"), state)
}

fn upgrade(old: &Service, at: Moment, argument: &'static str) -> Result<Service, StartError> {
    factory().take_over(at, old, Some(&argument.into()))
}

fn origin(migration: Option<&'static str>) -> Origin {
    let migration = migration.map(|argument| Bytes::from_static(argument.as_bytes()));
    Origin { version: VERSION.to_owned(), config: Bytes::from_static(b"config"), migration, seed: None }
}

fn command(at: Moment, function: &str, arguments: &[Value]) -> BackendCommand {
    BackendCommand { at, session: None, caller: None, data: Seats::default().call(function, arguments) }
}

fn apply(service: &mut Service, at: Moment, function: &str, arguments: &[Value]) -> BackendOutcome {
    service.apply(&[command(at, function, arguments)]).unwrap().remove(0)
}

/// Runs a query and decodes its result.
fn query(service: &mut Service, function: &str, arguments: &[Value]) -> Option<Value> {
    let seats = Seats::default();
    let answer = service.query(Moment::default(), &seats.call(function, arguments)).unwrap();
    seats.result(function, &answer.reply.unwrap())
}

/// The fault as a verdict carries it.
fn ruled(fault: Fault) -> BackendFault {
    let Fault::Guest { kind, message } = fault else { panic!("{fault}") };
    BackendFault { kind, message }
}

fn text(text: &str) -> Value {
    Value::String(text.to_owned())
}

fn state_of(service: &Service) -> State {
    service.state().clone()
}

fn snapshot(service: &mut Service, chunk_bytes: u32) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    let mut sink = |chunk: Bytes| {
        assert!(!chunk.is_empty() && chunk.len() <= chunk_bytes as usize);
        chunks.push(chunk);
        Ok(())
    };
    service.snapshot(chunk_bytes, &mut sink).unwrap();
    chunks
}

fn restore(chunks: Vec<Bytes>, migration: Option<&'static str>) -> Result<Service, StartError> {
    let mut chunks = chunks.into_iter();
    factory().restore(at(9, 9), &origin(migration), &mut || Ok(chunks.next()))
}

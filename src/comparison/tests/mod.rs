//! Builds of a native service, and a log to compare them on.

mod answers;
mod differences;
mod outside;
mod sequences;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::{Compared, Lockstep, NewBuild};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::interface::{Call, Function, Interface, Type, Value};
use crate::machine::{Budget, Command, ComponentSource, Factory, Fault, Genesis, Machine, Rulings, SessionTerms};
use crate::protocol::DataItem;
use crate::raft::{Entry, Payload};
use crate::service::{Completed, Functions, Invocation, Returned, ServiceFactory, StoreError, Transaction};
use crate::settings::{Budgets, Settings};
use crate::types::{ClusterId, Digest, Index, Term};

type Body = fn(&mut Transaction) -> Result<Option<Value>, StoreError>;

/// A service with the function `f`, the table `t`, and timers of the kind `k`.
#[derive(Clone)]
pub(crate) struct Build {
    interface: Arc<Interface>,
    description: Arc<Description>,
    /// What `f` writes.
    items: Vec<Json>,
    /// What it does then. A value replaces `answer`.
    body: Body,
    answer: Result<Option<Value>, String>,
    /// What any older row converts to.
    converted: Json,
}

impl Build {
    /// Writes items. `ty` is the type of rows and of the data of timers.
    fn writing(ty: &Json, items: &[Json]) -> Self {
        let description = json!({
            "tables": [{ "name": "t", "key": "u8", "row": ty }], "timers": [{ "name": "k", "data": ty }], "raw": true,
        });
        Self {
            interface: interface(None),
            description: Description::parse(&description.to_string()).unwrap().into(),
            items: items.to_vec(),
            body: |_| Ok(None),
            answer: Ok(None),
            converted: Json::Null,
        }
    }

    /// Writes one row.
    pub(crate) fn storing(ty: &Json, value: &Json) -> Self {
        Self::writing(ty, &[row(value)])
    }

    fn returning(ty: Type, value: &Json) -> Self {
        let answer = Ok(Some(ty.from_json(value).unwrap()));
        Self { interface: interface(Some(ty)), answer, ..Self::writing(&json!("u8"), &[]) }
    }

    pub(crate) fn failing(self, reason: &str) -> Self {
        Self { answer: Err(reason.to_owned()), ..self }
    }

    /// Raises the version of the table.
    fn converting_to(mut self, converted: Json) -> Self {
        Arc::make_mut(&mut self.description).tables[0].version += 1;
        Self { converted, ..self }
    }

    fn call(&self, store: &mut Transaction) -> Result<Option<Value>, StoreError> {
        for item in &self.items {
            match self.description.item_from_json(item).unwrap() {
                DataItem::Key { key, value, lifetime: None } => store.put(key, value)?,
                DataItem::Key { key, value, lifetime: Some(lifetime) } => assert!(store.put_for(key, value, lifetime)?),
                DataItem::Timer { name, at_ms, data } => store.set_timer(&name, at_ms, data)?,
            }
        }
        (self.body)(store)
    }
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
        !self.description.migrations.is_empty()
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        _: Budget,
    ) -> Result<Completed, Fault> {
        let result = if let Invocation::Convert { rows, .. } = invocation {
            let item = self.description.item_from_json(&row(&self.converted));
            let Ok(DataItem::Key { value, .. }) = item else { panic!("{item:?}") };
            Ok(Returned::Rows(vec![value; rows.len()]))
        } else if let Invocation::Migrate { .. } = invocation {
            self.call(&mut transaction).unwrap();
            Ok(Returned::Progress(None))
        } else {
            let value = self.call(&mut transaction).unwrap();
            self.answer.clone().map(|answer| Returned::Value(value.or(answer)))
        };
        Ok(Completed { transaction, result, fuel: 0 })
    }
}

fn interface(result: Option<Type>) -> Arc<Interface> {
    let function = Function { result, ..Function::default() };
    Arc::new(Interface { functions: [("f".to_owned(), function)].into(), ..Interface::default() })
}

fn row(value: &Json) -> Json {
    json!({ "table": "t", "key": 1, "row": value })
}

fn call(build: &Build) -> Command {
    let digest = build.interface.functions["f"].digest();
    Command::Write { data: Call { window: 1, function: "f".to_owned(), digest, arguments: Bytes::new() }.encode() }
}

/// Provides the new build, and counts how often it takes over the state.
struct Forks {
    factory: Factory,
    count: usize,
}

impl ComponentSource for Forks {
    fn factory(&mut self, _: Digest, _: Budgets) -> Result<Factory, Fault> {
        self.count += 1;
        Ok(self.factory.clone())
    }
}

/// Two builds on a log whose first entry opens a session.
struct Pair {
    builds: Lockstep,
    forks: Forks,
    last: Index,
    /// The time of the next entry.
    time_ms: u64,
    rulings: Rulings,
}

impl Pair {
    fn of<F: Functions + 'static>(old: F, new: F) -> Self {
        let [old, factory] = [old, new].map(|build| Factory::Service(ServiceFactory::new(Arc::new(build), 1 << 20)));
        let component = Digest::of(b"old");
        let genesis = Genesis { cluster: ClusterId(1), component, config: Bytes::new(), settings: Settings::default() };
        let mut old = Machine::start(genesis, &old).unwrap().with_level(FeatureLevel::NEWEST);
        let mut forks = Forks { factory, count: 0 };
        let build = NewBuild { component: Digest::of(b"new"), migration: None };
        let fork = build.fork(&mut old, &mut forks).unwrap();

        let builds = Lockstep::new(old, build, fork);
        let mut pair = Self { builds, forks, last: Index::ZERO, time_ms: 1_000, rulings: Rulings::default() };
        let terms = SessionTerms { identity: "ann".to_owned(), secret: component, timeout_ms: 10_000 };
        assert!(pair.apply(&Command::OpenSession(terms)).is_none());
        pair
    }

    fn apply(&mut self, command: &Command) -> Option<Compared> {
        self.last = self.last.next();
        let entry =
            Entry { term: Term(1), index: self.last, time_ms: self.time_ms, payload: Payload::Data(command.encode()) };
        self.time_ms += 1;
        self.builds.apply(&entry, &self.rulings, &mut self.forks).unwrap()
    }

    fn differs(&mut self, command: &Command) -> bool {
        self.apply(command).unwrap().differs()
    }
}

/// Calls `f` once in both builds.
pub(crate) fn compare_call(old: Build, new: Build) -> Compared {
    let command = call(&old);
    Pair::of(old, new).apply(&command).unwrap()
}

//! Services with a description.

mod changes;
mod data;
mod import;
mod indexes;
mod migrations;
mod outside_plan;
mod switch_costs;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::{MAX_STATE_BYTES, at, snapshot};
use crate::component::{Budget, Caller, Fault, Moment, StartError};
use crate::description::{DataType, Description, UpgradeArgument, guess_json};
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::protocol::{DataItem, DataPart, DataRead, DataWrite, DataWritten, UpgradePlan, UpgradeTarget};
use crate::service::call::changes::Changed;
use crate::service::{
    Completed, Functions, Invocation, KeyRange, Order, Returned, Service, ServiceFactory, State, StoreError,
    Transaction,
};

type Migration = fn(&mut Transaction) -> Result<(), StoreError>;
/// A piece of a migration, or the handler of an event. Returns the progress of the former.
type Handler = fn(Invocation<'_>, &mut Transaction) -> Result<Option<Bytes>, StoreError>;

/// A component with a description and no functions: tests use its store directly.
#[derive(Clone)]
struct Build {
    interface: Arc<Interface>,
    description: Option<Arc<Description>>,
    /// Changes an older row, which it gets as untyped JSON.
    convert: fn(&mut Json),
    /// The key of a row in any computed index. With an empty one, the row has no entry.
    index_key: fn(&Json) -> String,
    migration: Option<Migration>,
    /// Replaces `migration`.
    pieces: Option<Handler>,
    events: Option<Handler>,
    /// Whether it reads a row. It panics on the others.
    reads_row: fn(&Json) -> bool,
    /// What each call uses.
    fuel: u64,
}

/// One replica, with the index and the time of its last entry.
struct Replica {
    service: Service,
    build: Build,
    at: Moment,
}

impl Build {
    fn of(description: &Json) -> Self {
        let description =
            (!description.is_null()).then(|| Arc::new(Description::parse(&description.to_string()).unwrap()));
        let index_key = |row: &Json| row["name"].as_str().unwrap().to_owned();
        Self {
            interface: Arc::default(),
            description,
            convert: |_| {},
            index_key,
            migration: None,
            pieces: None,
            events: None,
            reads_row: |_| true,
            fuel: 0,
        }
    }

    fn factory(&self) -> ServiceFactory {
        ServiceFactory::new(Arc::new(self.clone()), MAX_STATE_BYTES)
    }

    fn target(&self, drop: &[&str]) -> UpgradeTarget {
        let description = self.description.as_ref().map(|it| it.to_json());
        let has_migration = self.has_migration();
        UpgradeTarget { description, has_migration, drop: drop.iter().map(|name| (*name).to_owned()).collect() }
    }

    fn item(&self, json: &Json) -> DataItem {
        self.description.as_ref().unwrap().item_from_json(json).unwrap()
    }

    /// Reads a row as an SDK does, which ignores unknown fields, and writes it again.
    fn rewrite(&self, table: &str, row: &[u8]) -> Bytes {
        let mut description = Description::clone(self.description.as_ref().unwrap());
        let table = description.tables.iter_mut().find(|it| it.name == table).unwrap();
        table.key = DataType::Unit;
        if table.check_row(&[], row, &[]).is_ok() {
            return Bytes::copy_from_slice(row);
        }
        let mut json = untyped(row);
        if row[0] < table.version {
            (self.convert)(&mut json);
        }
        if let DataType::Record(fields) = &table.row {
            json.as_object_mut().unwrap().retain(|name, _| fields.iter().any(|field| field.name == *name));
        }
        let json = json!({ "table": table.name, "key": null, "row": json });
        let Ok(DataItem::Key { value, .. }) = description.item_from_json(&json) else { panic!("{json}") };
        value
    }
}

fn untyped(row: &[u8]) -> Json {
    let item = DataItem::Key { key: Bytes::from_static(b"t\0"), value: row.to_vec().into(), lifetime: None };
    guess_json(&item)["row"].take()
}

impl Functions for Build {
    fn interface(&self) -> &Arc<Interface> {
        &self.interface
    }

    fn description(&self) -> Option<&Arc<Description>> {
        self.description.as_ref()
    }

    fn has_events(&self) -> bool {
        self.events.is_some()
    }

    fn has_migration(&self) -> bool {
        self.migration.is_some() || self.pieces.is_some()
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        _: Budget,
    ) -> Result<Completed, Fault> {
        let result = match invocation {
            Invocation::Convert { rows, .. } if !rows.iter().all(|row| (self.reads_row)(&untyped(row))) => {
                Err("trap".to_owned())
            }
            Invocation::Convert { table, rows } => {
                Ok(Returned::Rows(rows.iter().map(|it| self.rewrite(table, it)).collect()))
            }
            Invocation::IndexKeys { rows, .. } => {
                let keys = rows.iter().map(|(_, row)| (self.index_key)(&untyped(row)));
                let keys = keys.map(|key| {
                    (key != "panic").then(|| Vec::from_iter((!key.is_empty()).then(|| format!("{key}\0\0").into())))
                });
                keys.collect::<Option<_>>().map(Returned::Keys).ok_or_else(|| "trap".to_owned())
            }
            Invocation::Migrate { .. } if let Some(piece) = self.pieces => {
                piece(invocation, &mut transaction).map(Returned::Progress).map_err(|it| it.to_string())
            }
            Invocation::Timer { .. } | Invocation::SessionEnded { .. } => {
                self.events.unwrap()(invocation, &mut transaction)
                    .map(|_| Returned::Value(None))
                    .map_err(|it| it.to_string())
            }
            _ => self.migration.unwrap()(&mut transaction)
                .map(|()| Returned::Progress(None))
                .map_err(|it| it.to_string()),
        };
        Ok(Completed { transaction, result, fuel: self.fuel })
    }
}

impl Replica {
    fn new(build: Build) -> Self {
        let mut service = build.factory().start(Bytes::new(), State::default());
        service.set_level(FeatureLevel::NEWEST);
        Self { service, build, at: at(1, 1_000) }
    }

    fn next(&mut self) -> Moment {
        self.at.index += 1;
        self.at
    }

    /// Runs a command.
    fn call<T>(&mut self, run: impl FnOnce(&mut Transaction) -> Result<T, StoreError>) -> Result<T, String> {
        let at = self.next();
        let mut transaction = self.service.component.command(&self.service.state, at, Caller::default(), None);
        let result = run(&mut transaction).map_err(|error| error.to_string())?;
        let writes = transaction.into_writes().map_err(|error| error.to_string())?;
        self.service.commit(writes, &mut Changed::default()).unwrap();
        Ok(result)
    }

    /// Writes an item in a command.
    fn put(&mut self, item: DataItem) -> Result<(), String> {
        self.call(|store| match item {
            DataItem::Key { key, value, lifetime: None } => store.put(key, value),
            DataItem::Key { key, value, lifetime: Some(lifetime) } => store.put_for(key, value, lifetime).map(drop),
            DataItem::Timer { name, at_ms, data } => store.set_timer(&name, at_ms, data),
        })
    }

    fn write(&mut self, write: &DataWrite) -> DataWritten {
        let at = self.next();
        self.service.write_data(at, write).unwrap().0
    }

    fn import(&mut self, items: &[Json]) -> DataWritten {
        self.write(&DataWrite::Import(items.iter().map(|json| self.build.item(json)).collect()))
    }

    fn read(&self, read: &DataRead) -> Vec<DataPart> {
        let mut parts = Vec::new();
        let mut sink = |part| {
            parts.push(part);
            Ok(())
        };
        self.service.view().read_data(self.at.time_ms, read, &mut sink).unwrap();
        parts
    }

    fn items(&self) -> Vec<DataItem> {
        let items = |part| if let DataPart::Items(items) = part { items } else { panic!("{part:?}") };
        self.read(&DataRead::All).into_iter().flat_map(items).collect()
    }

    fn export(&self) -> Vec<Json> {
        let description = self.build.description.as_ref();
        self.items()
            .iter()
            .map(|item| description.map_or_else(|| guess_json(item), |it| it.item_to_json(item)))
            .collect()
    }

    fn plan(&self, build: &Build, drop: &[&str]) -> UpgradePlan {
        let Some(DataPart::Plan(plan)) = self.read(&DataRead::Plan(build.target(drop))).pop() else { panic!() };
        plan
    }

    /// Prepares an upgrade to its end.
    fn prepare(&mut self, build: &Build, drop: &[&str]) -> Result<(), String> {
        loop {
            match self.write(&DataWrite::Prepare(build.target(drop))) {
                DataWritten::Done => return Ok(()),
                DataWritten::Preparing { .. } => {}
                DataWritten::Refused { reason, .. } => return Err(reason),
            }
        }
    }

    fn upgrade(&mut self, build: &Build, drop: &[&str]) -> Result<(), String> {
        let argument = UpgradeArgument { drop: build.target(drop).drop, migration: None }.encode().unwrap_or_default();
        let at = self.next();
        match build.factory().take_over(at, &self.service, Some(&argument)) {
            Ok(service) => (self.service, self.build) = (service, build.clone()),
            Err(StartError::Refused(reason)) => return Err(reason),
            Err(error) => panic!("{error}"),
        }
        Ok(())
    }

    /// Lets time pass, and does all that is due.
    fn wait(&mut self, ms: u64) {
        self.at.time_ms += ms;
        while self.service.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= self.at.time_ms) {
            let at = self.next();
            self.service.advance_time(at).unwrap();
        }
    }

    /// Replaces the service with one that has only its snapshot.
    fn restart(&mut self) {
        let mut chunks = snapshot(&mut self.service, 1 << 16).into_iter();
        self.service = self.build.factory().restore(self.at, &super::origin(None), &mut || Ok(chunks.next())).unwrap();
        self.service.set_level(FeatureLevel::NEWEST);
    }

    /// All entries of an index of the host, read in small pages, with their rows.
    fn index(&mut self, name: &str, order: Order) -> Result<Vec<(Bytes, Bytes)>, String> {
        self.call(|store| {
            let mut entries = Vec::new();
            let mut rest = Some(KeyRange::default());
            while let Some(range) = rest {
                let page = store.scan_index(name, &range, order, 3)?;
                entries.extend(page.entries);
                rest = page.rest;
            }
            Ok(entries)
        })
    }

    /// The keys of a computed index, without its name.
    fn computed(&mut self, name: &str) -> Vec<Bytes> {
        let range = crate::service::state::layout::all(format!("{name}\0").into());
        let page = self.call(|store| store.scan(&range, Order::Ascending, u32::MAX)).unwrap();
        page.entries.into_iter().map(|(key, _)| key.slice(name.len() + 1..)).collect()
    }
}

//! The service: a shop in native code, which uses the store as an SDK would.
//!
//! An order has an ID as its key, and can expire. Its reminder is a timer, which writes a receipt under a new ID.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;
use zraft::codec;
use zraft::description::Description;
use zraft::interface::{self, Function, Interface, Type, Value, encode_arguments};
use zraft::machine::{Budget, Fault, Key};
use zraft::service::{
    Completed, Functions, Invocation, KeyRange, Lifetime, Order as Direction, Returned, StoreError, Transaction,
};
use zraft::settings::Budgets;

use super::items::{MIN_AMOUNT, Order, encode_integer, id_of, key, receipt, take_integer, timer_name};

/// The key of a row that takes most of the smallest quota.
pub const BALLAST: &[u8] = b"ballast\0";
/// The part of the smallest quota that the ballast leaves.
const ROOM_BYTES: u64 = 300;
/// The number of rows in a piece of a migration.
const PIECE_ROWS: u32 = 3;

/// The signature of both functions, which take and return encoded values.
static FUNCTION: LazyLock<Function> = LazyLock::new(|| {
    let bytes = Type::List(Box::new(Type::U8));
    Function { docs: None, params: vec![("call".to_owned(), bytes.clone())], result: Some(bytes) }
});

/// What distinguishes one version of the shop from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Build {
    /// The version of the table of orders.
    pub version: u8,
    pub has_tips: bool,
    pub has_receipts: bool,
    /// The host's index on the codes of orders.
    pub codes: Option<CodeIndex>,
    /// Whether it has the computed index on the last digit of the amount.
    pub has_digits: bool,
    /// How many named migrations it lists.
    pub migrations: u8,
    pub bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeIndex {
    Plain,
    Unique,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    FailingTimers,
    EndlessMigration,
}

/// A command. Its reply lists the IDs that it has taken.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Call {
    /// Inserts an order for each code.
    Insert {
        codes: Vec<u8>,
        amount: u64,
        expires_ms: Option<u64>,
        remind_ms: Option<u64>,
    },
    /// Writes an order, whether or not it exists.
    Put {
        id: u64,
        code: u8,
        amount: u64,
        expires_ms: Option<u64>,
    },
    /// Deletes the orders, reminders and receipts with these IDs.
    Delete(Vec<u64>),
    AddBallast,
}

/// The entries of the indexes on codes and on digits: each key with the ID of its order.
pub type Indexes = [Vec<(u8, u64)>; 2];

pub struct Shop {
    build: Build,
    interface: Arc<Interface>,
    description: Arc<Description>,
}

impl Build {
    pub fn describe(self) -> String {
        let mut fields = vec![json!({ "name": "code", "type": "u8" }), json!({ "name": "amount", "type": "u64" })];
        fields.extend(self.has_tips.then(|| json!({ "name": "tip", "type": "u8" })));
        let codes =
            |index| json!({ "name": "codes", "key": "u8", "fields": ["code"], "unique": index == CodeIndex::Unique });
        let orders = json!({
            "name": "orders",
            "version": self.version,
            "key": "u64",
            "row": { "record": fields },
            "indexes": Vec::from_iter(self.codes.map(codes)),
            "computed-indexes": Vec::from_iter(self.has_digits.then(|| json!({ "name": "digits", "key": "u8" }))),
        });

        let mut tables = vec![orders, json!({ "name": "ballast", "key": "unit", "row": "bytes" })];
        tables.extend(self.has_receipts.then(|| json!({ "name": "receipts", "key": "u64", "row": "u64" })));
        let description = json!({
            "tables": tables,
            "timers": [{ "name": "remind", "data": "u64" }],
            "functions": [
                { "name": "run", "kind": "command", "callers": "users" },
                { "name": "indexes", "kind": "query", "callers": "users" },
            ],
            "migrations": Vec::from_iter((0..self.migrations).map(migration_name)),
        });
        description.to_string()
    }

    pub fn new_order(self, code: u8, amount: u64) -> Order {
        Order { version: self.version, code, amount, tip: self.has_tips.then_some(code + 1) }
    }

    /// Brings a row to this build's type. Each version changes the amount.
    pub fn convert(self, row: Order) -> Order {
        let amount = (row.version..self.version).fold(row.amount, |amount, _| MIN_AMOUNT + amount * 100 % MIN_AMOUNT);
        Order { version: self.version, code: row.code, amount, tip: self.has_tips.then_some(row.tip.unwrap_or(0)) }
    }

    /// Returns what a migration writes for a row, if anything. It reads the tip even if this build drops that field.
    pub fn migrate(self, migration: u8, row: Order) -> Option<Order> {
        let converted = self.convert(row);
        let amount = 3 * converted.amount + u64::from(migration) + u64::from(row.tip.unwrap_or(0));
        (row.code % 3 != migration % 3).then_some(Order { amount: MIN_AMOUNT + amount % MIN_AMOUNT, ..converted })
    }
}

pub fn migration_name(number: u8) -> String {
    format!("step-{number}")
}

pub fn request(function: &str, argument: &impl Serialize) -> Bytes {
    let arguments = encode_arguments(&[Value::Bytes(codec::encode(argument))]);
    interface::Call { window: 1, function: function.to_owned(), digest: FUNCTION.digest(), arguments }.encode()
}

pub fn result<T: for<'a> Deserialize<'a>>(reply: &[u8]) -> T {
    let Ok(Some(Value::Bytes(bytes))) = FUNCTION.decode_result(reply) else { panic!("{reply:?}") };
    codec::decode(&bytes).expect("a result as it was written")
}

impl Functions for Shop {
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
        self.build.migrations > 0
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        _: Budget,
    ) -> Result<Completed, Fault> {
        let result = self.invoke(invocation, &mut transaction).map_err(|error| error.to_string());
        Ok(Completed { transaction, result, fuel: 0 })
    }
}

impl Shop {
    pub fn new(build: Build) -> Self {
        let description = Description::parse(&build.describe()).expect("a valid description");
        let functions = ["run", "indexes"].map(|name| (name.to_owned(), FUNCTION.clone())).into();
        let interface = Interface { package: "model:shop".to_owned(), functions, rules: Some(description.rules()) };
        Self { build, interface: Arc::new(interface), description: Arc::new(description) }
    }

    fn invoke(&self, invocation: Invocation<'_>, store: &mut Transaction) -> Result<Returned, StoreError> {
        let returned = |bytes| Returned::Value(Some(Value::Bytes(bytes)));
        match invocation {
            Invocation::Call { function: "indexes", .. } => Ok(returned(codec::encode(&self.indexes(store)?))),
            Invocation::Call { arguments, .. } => {
                let [Value::Bytes(call)] = &arguments[..] else { panic!("{arguments:?}") };
                Ok(returned(codec::encode(&self.call(store, codec::decode(call).expect("a call"))?)))
            }
            Invocation::Timer { data, .. } => self.remind(store, data).map(|()| Returned::Value(None)),
            Invocation::Migrate { argument, progress } => {
                self.migrate(store, argument, progress).map(Returned::Progress)
            }
            Invocation::Convert { table: "orders", rows } => {
                rows.iter().map(|row| self.read(row).map(Order::encode)).collect::<Result<_, _>>().map(Returned::Rows)
            }
            Invocation::Convert { rows, .. } => {
                Ok(Returned::Rows(rows.iter().map(|row| row.to_vec().into()).collect()))
            }
            Invocation::IndexKeys { rows, .. } => {
                let keys = rows.iter().map(|(_, row)| self.read(row).map(|row| vec![vec![row.digit()].into()]));
                keys.collect::<Result<_, _>>().map(Returned::Keys)
            }
            Invocation::SessionEnded { .. } => unreachable!("there are no sessions"),
        }
    }

    fn call(&self, store: &mut Transaction, call: Call) -> Result<Vec<u64>, StoreError> {
        let mut ids = Vec::new();
        match call {
            Call::Insert { codes, amount, expires_ms, remind_ms } => {
                for code in codes {
                    let id = store.next_id()?;
                    self.put(store, id, self.build.new_order(code, amount), expires_ms.map(Lifetime::Until))?;
                    if let Some(at_ms) = remind_ms {
                        store.set_timer(&timer_name(id), at_ms, encode_integer(id).into())?;
                    }
                    ids.push(id);
                }
            }
            Call::Put { id, code, amount, expires_ms } => {
                self.put(store, id, self.build.new_order(code, amount), expires_ms.map(Lifetime::Until))?;
            }
            Call::Delete(deleted) => {
                for id in deleted {
                    self.remove_digit(store, id)?;
                    store.delete(&key("orders", id))?;
                    store.delete(&key("receipts", id))?;
                    store.cancel_timer(&timer_name(id))?;
                }
            }
            Call::AddBallast => {
                let bytes = Budgets::MIN_MEMORY_BYTES - ROOM_BYTES;
                store.put(BALLAST, [vec![1, 17], encode_integer(bytes), vec![0; bytes as usize]].concat().into())?;
            }
        }
        Ok(ids)
    }

    /// A receipt is smaller than its timer, so this must succeed even in a full state.
    fn remind(&self, store: &mut Transaction, mut data: &[u8]) -> Result<(), StoreError> {
        if self.build.has_receipts {
            let id = store.next_id()?;
            store.put(key("receipts", id), receipt(take_integer(&mut data)))?;
        }
        if self.build.bug == Some(Bug::FailingTimers) {
            return Err(StoreError::Refused("the handler has a bug; ".repeat(10)));
        }
        Ok(())
    }

    fn migrate(
        &self,
        store: &mut Transaction,
        argument: &[u8],
        progress: Option<&Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let is_named = |number: &u8| argument == format!("\0zraft:migration\0{}\0", migration_name(*number)).as_bytes();
        let migration = (0..self.build.migrations).find(is_named).expect("a listed migration");

        let range = KeyRange { start: progress.cloned().unwrap_or_else(|| key("orders", 0)), ..all("orders") };
        let page = store.scan(&range, Direction::Ascending, PIECE_ROWS)?;
        for (key, row) in page.entries {
            if let Some(row) = self.build.migrate(migration, Order::decode(&row)) {
                let lifetime = store.lifetime_of(&key)?;
                self.put(store, id_of(&key), row, lifetime)?;
            }
        }
        let rest = if self.build.bug == Some(Bug::EndlessMigration) { Some(range) } else { page.rest };
        Ok(rest.map(|rest| rest.start))
    }

    fn indexes(&self, store: &mut Transaction) -> Result<Indexes, StoreError> {
        let codes = match self.build.codes {
            Some(_) => store.scan_index("codes", &KeyRange::default(), Direction::Ascending, u32::MAX)?.entries,
            None => Vec::new(),
        };
        let digits = store.scan(&all("digits"), Direction::Ascending, u32::MAX)?.entries;
        Ok([codes, digits].map(|entries| entries.iter().map(|(key, _)| (key[key.len() - 9], id_of(key))).collect()))
    }

    /// The service's type is narrower than its description.
    fn read(&self, row: &[u8]) -> Result<Order, StoreError> {
        let row = Order::decode(row);
        if row.amount < MIN_AMOUNT {
            return Err(StoreError::Refused("the amount is too small".to_owned()));
        }
        Ok(self.build.convert(row))
    }

    fn put(&self, store: &mut Transaction, id: u64, row: Order, lifetime: Option<Lifetime>) -> Result<(), StoreError> {
        self.remove_digit(store, id)?;
        let entry = self.build.has_digits.then(|| (digit_entry(row, id), Bytes::new()));
        entry.into_iter().chain([(key("orders", id), row.encode())]).try_for_each(|(key, value)| match lifetime {
            Some(lifetime) => store.put_for(key, value, lifetime).map(drop),
            None => store.put(key, value),
        })
    }

    fn remove_digit(&self, store: &mut Transaction, id: u64) -> Result<(), StoreError> {
        match store.get(&key("orders", id))? {
            Some(row) if self.build.has_digits => store.delete(&digit_entry(self.read(&row)?, id)),
            _ => Ok(()),
        }
    }
}

fn all(name: &str) -> KeyRange {
    KeyRange { start: format!("{name}\0").into(), end: Some(format!("{name}\x01").into()) }
}

fn digit_entry(row: Order, id: u64) -> Key {
    [&b"digits\0"[..], &[row.digit()], &id.to_be_bytes()].concat().into()
}

//! A native service for tests. It holds seats for a while, sells them, and tracks who is present.
//!
//! Seats are never sold twice: for each event, those held and sold are at most its capacity, unless that was lowered.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::{Budget, Fault, Key};
use crate::interface::{Call, Function, Interface, Type, Value, encode_arguments};
use crate::protocol::GuestFault;
use crate::service::limits::MAX_TIMER_ENTRY_FUEL;
use crate::service::{
    Completed, Functions, Invocation, KeyRange, Lifetime, Order, Page, Returned, StoreError, Transaction,
};

/// How long seats are held.
pub const HOLD_MS: u64 = 30_000;

/// The functions of the service.
#[derive(Clone, Debug)]
pub struct Seats {
    interface: Arc<Interface>,
}

/// The result of a function. An error aborts the call, as a trap does.
type Result<T> = std::result::Result<T, StoreError>;

/// The name, parameters and result type of a function.
type Signature<'a> = (&'a str, &'a [(&'a str, Type)], Option<Type>);

impl Default for Seats {
    fn default() -> Self {
        let result = |ok: Option<Type>| Type::Result { ok: ok.map(Box::new), err: Some(Box::new(Type::String)) };
        let fields = vec![("id".to_owned(), Type::U64), ("until-ms".to_owned(), Type::U64)];
        let ticket = Type::Record { name: Some("ticket".to_owned()), fields };
        let functions: [Signature<'_>; 9] = [
            ("hold", &[("event", Type::String), ("seats", Type::U32)], Some(result(Some(ticket)))),
            ("confirm", &[("id", Type::U64)], Some(result(None))),
            ("free", &[("event", Type::String)], Some(Type::U32)),
            ("sold", &[("event", Type::String)], Some(Type::U32)),
            ("set-capacity", &[("event", Type::String), ("seats", Type::U32)], None),
            ("present", &[("name", Type::String)], None),
            ("here", &[], Some(Type::List(Box::new(Type::String)))),
            ("fail", &[("how", Type::String)], Some(result(None))),
            ("fail-later", &[("how", Type::String), ("at-ms", Type::U64)], None),
        ];

        let functions = functions.into_iter().map(|(name, params, result)| {
            let params = params.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect();
            (name.to_owned(), Function { docs: None, params, result })
        });
        Self {
            interface: Arc::new(Interface {
                package: "test:seats".to_owned(),
                functions: functions.collect(),
                rules: None,
            }),
        }
    }
}

impl Seats {
    /// The data of a command or a query that calls a function.
    ///
    /// # Panics
    /// If there is no such function.
    #[must_use]
    pub fn call(&self, function: &str, arguments: &[Value]) -> Bytes {
        let digest = self.interface.functions[function].digest();
        Call { window: 1, function: function.to_owned(), digest, arguments: encode_arguments(arguments) }.encode()
    }

    /// Decodes the reply of a function.
    ///
    /// # Panics
    /// If there is no such function, or the reply does not match its result type.
    #[must_use]
    pub fn result(&self, function: &str, reply: &[u8]) -> Option<Value> {
        self.interface.functions[function].decode_result(reply).expect("the reply is a result of this function")
    }
}

impl Functions for Seats {
    fn interface(&self) -> &Arc<Interface> {
        &self.interface
    }

    fn has_events(&self) -> bool {
        true
    }

    fn has_migration(&self) -> bool {
        true
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        _budget: Budget,
    ) -> std::result::Result<Completed, Fault> {
        let store = &mut transaction;
        let is_costly = matches!(&invocation, Invocation::Timer { name, .. } if name.starts_with("fail/costly"));
        let fuel = if is_costly { MAX_TIMER_ENTRY_FUEL / 2 } else { 0 };

        let result = match invocation {
            Invocation::Call { function, arguments } => match (function, &arguments[..]) {
                ("fail", [Value::String(how)]) => fail(store, how)?.map(Returned::Value),
                _ => call(store, function, &arguments).map(Returned::Value),
            },
            Invocation::Timer { name, .. } if name.starts_with("fail/") => {
                fail(store, &name["fail/".len()..])?.map(Returned::Value)
            }
            Invocation::Timer { data, .. } => release(store, data).map(|()| Returned::Value(None)),
            Invocation::SessionEnded { session, deleted } => {
                let left = format!("{session} took {}", deleted.len());
                store.put(Key::from_static(b"last-ended"), left.into()).map(|()| Returned::Value(None))
            }
            Invocation::Migrate { argument, progress } => migrate(store, argument, progress).map(Returned::Progress),
            Invocation::Convert { .. } | Invocation::IndexKeys { .. } => unreachable!("it has no description"),
        };
        Ok(Completed { transaction, result: result.map_err(|error| error.to_string()), fuel })
    }
}

fn call(store: &mut Transaction, function: &str, arguments: &[Value]) -> Result<Option<Value>> {
    let refused = |reason: &str| Some(Value::Result(Err(Some(Box::new(Value::String(reason.to_owned()))))));
    Ok(match (function, arguments) {
        ("hold", [Value::String(event), Value::U32(seats)]) => {
            // A refusal rolls this back.
            add(store, "held", event, i64::from(*seats))?;
            if free(store, event)? < 0 {
                return Ok(refused("there are not enough seats"));
            }
            let id = store.context().at.index;
            let until_ms = store.now_ms() + HOLD_MS;
            let hold = Bytes::from([&seats.to_be_bytes(), event.as_bytes()].concat());
            store.put_for(hold_key(id), hold.clone(), Lifetime::Until(until_ms))?;
            store.set_timer(&format!("release/{id}"), until_ms, hold)?;
            let ticket = Value::Tuple(vec![Value::U64(id), Value::U64(until_ms)]);
            Some(Value::Result(Ok(Some(Box::new(ticket)))))
        }
        ("confirm", [Value::U64(id)]) => {
            let Some(hold) = store.get(&hold_key(*id))? else { return Ok(refused("the seats are no longer held")) };
            store.delete(&hold_key(*id))?;
            store.cancel_timer(&format!("release/{id}"))?;
            release(store, &hold)?;
            let (seats, event) = read_hold(&hold);
            add(store, "sold", &event, seats)?;
            Some(Value::Result(Ok(None)))
        }

        ("free", [Value::String(event)]) => Some(Value::U32(free(store, event)?.max(0) as u32)),
        ("sold", [Value::String(event)]) => Some(Value::U32(count(store, "sold", event)? as u32)),
        ("set-capacity", [Value::String(event), Value::U32(seats)]) => {
            let now = count(store, "capacity", event)?;
            add(store, "capacity", event, i64::from(*seats) - now)?;
            None
        }

        ("present", [Value::String(name)]) => {
            store.put(format!("present/{name}"), Bytes::new())?;
            None
        }
        ("here", []) => {
            let mut names = Vec::new();
            let mut rest = Some(prefix("present/"));
            while let Some(range) = rest {
                let page = store.scan(&range, Order::Ascending, 3)?;
                let name = |key: &Key| Value::String(String::from_utf8_lossy(&key["present/".len()..]).into_owned());
                names.extend(page.entries.iter().map(|(key, _)| name(key)));
                rest = page.rest;
            }
            Some(Value::List(names))
        }

        ("fail-later", [Value::String(how), Value::U64(at_ms)]) => {
            store.set_timer(&format!("fail/{how}"), *at_ms, Bytes::new())?;
            None
        }
        _ => return Err(StoreError::Refused(format!("this is no call of the service: {function}"))),
    })
}

/// Writes something, and then fails in one of the ways in which a call can: by an `error`, a `trap`, an `overflow` of
/// the stack, a failure of the `node`, or an operation that is `refused` and whose error the call ignores.
fn fail(store: &mut Transaction, how: &str) -> std::result::Result<Result<Option<Value>>, Fault> {
    let written = store.put(Key::from_static(b"failed"), how.to_owned().into());
    match how {
        "error" => Ok(Ok(Some(Value::Result(Err(Some(Box::new(Value::String("as you wish".to_owned())))))))),
        _ if how.starts_with("error: ") => Ok(Ok(Some(Value::Result(Err(Some(Box::new(Value::String(how.into())))))))),
        "trap" => Ok(written.and(Err(StoreError::Refused("trapped".to_owned())))),
        "overflow" => Err(Fault::Guest { kind: GuestFault::StackOverflow, message: "recursion".to_owned() }),
        "node" => Err(Fault::Host("out of memory".to_owned())),
        "refused" => {
            let _ = store.get(&vec![0; 2_000]);
            Ok(Ok(Some(Value::Result(Ok(None)))))
        }
        _ => Ok(written.map(|()| Some(Value::Result(Ok(None))))),
    }
}

/// Adds a seat to each event, one event per step, and fails at the event that the argument names.
fn migrate(store: &mut Transaction, argument: &Bytes, progress: Option<&Bytes>) -> Result<Option<Bytes>> {
    let mut range = prefix("capacity/");
    range.start = progress.cloned().unwrap_or(range.start);
    let Page { entries, rest } = store.scan(&range, Order::Ascending, 1)?;
    for (key, _) in entries {
        let event = String::from_utf8_lossy(&key["capacity/".len()..]).into_owned();
        add(store, "capacity", &event, 1)?;
        if event.as_bytes() == &argument[..] {
            return Err(StoreError::Refused(format!("{event} cannot be migrated")));
        }
    }
    Ok(rest.map(|rest| rest.start))
}

fn release(store: &mut Transaction, hold: &Bytes) -> Result<()> {
    let (seats, event) = read_hold(hold);
    add(store, "held", &event, -seats)
}

fn read_hold(hold: &Bytes) -> (i64, String) {
    let seats = hold.first_chunk().map_or(0, |seats| u32::from_be_bytes(*seats));
    (seats.into(), String::from_utf8_lossy(hold.get(4..).unwrap_or_default()).into_owned())
}

fn free(store: &mut Transaction, event: &str) -> Result<i64> {
    Ok(count(store, "capacity", event)? - count(store, "held", event)? - count(store, "sold", event)?)
}

fn count(store: &mut Transaction, what: &str, event: &str) -> Result<i64> {
    let count = store.get(format!("{what}/{event}").as_bytes())?;
    Ok(count.and_then(|count| count.first_chunk().map(|count| i64::from_be_bytes(*count))).unwrap_or(0))
}

fn add(store: &mut Transaction, what: &str, event: &str, number: i64) -> Result<()> {
    let count = count(store, what, event)? + number;
    store.put(format!("{what}/{event}"), Bytes::copy_from_slice(&count.to_be_bytes()))
}

fn hold_key(id: u64) -> Key {
    format!("hold/{id}").into()
}

/// All keys with this prefix, which must end in a slash.
fn prefix(text: &str) -> KeyRange {
    let end = format!("{}0", text.trim_end_matches('/'));
    KeyRange { start: text.to_owned().into(), end: Some(end.into()) }
}

//! Clusters that run a service, with some seeds. It sells the seats of events: some are held for a moment, and free again
//! unless they are sold by then. Clients are present as long as their sessions.
//!
//! | command | what it does |
//! |---|---|
//! | `hold` | holds seats of an event; refused when too many are taken |
//! | `sell` | sells the oldest hold of an event |
//! | `refund` | gives back the oldest sale |
//! | `present` | shows a client at a place, until its session ends |
//!
//! The query `look` shows one event or place for each key that the backend of [`super::backend`] has, in the same form.
//! So all clients of the simulation work with both: each number stands for one command.

mod functions;
mod model;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use zraft::interface::{Call, Function, Interface, Type, Value, encode_arguments};
use zraft::machine::{Key, ReadSet};

pub use functions::Seats;
pub use model::Model;

/// How long seats are held, by the log's time.
pub const HOLD_MS: u64 = 1500;
/// For so long after its time a timer may fail.
const FAILS_FOR_MS: u64 = 1200;
/// The events, and as many places.
const EVENTS: u64 = 4;
/// The seats of an event.
const CAPACITY: u64 = 6;
/// The words that an answer has for each key.
const WORDS: usize = 4;

static INTERFACE: LazyLock<Arc<Interface>> = LazyLock::new(|| {
    let function = |params: &[(&str, Type)], result| Function {
        docs: None,
        params: params.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect(),
        result,
    };
    let outcome = || Some(Type::Result { ok: Some(Box::new(Type::U64)), err: Some(Box::new(Type::String)) });
    let (event, tag) = (("event", Type::U8), ("tag", Type::U64));
    let functions = [
        ("hold", function(&[event.clone(), ("seats", Type::U8), tag.clone()], outcome())),
        ("sell", function(&[event.clone(), tag.clone()], outcome())),
        ("refund", function(&[event, tag.clone()], outcome())),
        ("present", function(&[("place", Type::U8), tag], None)),
        ("look", function(&[("keys", bytes())], Some(bytes()))),
    ];
    let functions = functions.map(|(name, function)| (name.to_owned(), function)).into();
    Arc::new(Interface { package: "sim:seats".to_owned(), functions })
});

fn bytes() -> Type {
    Type::List(Box::new(Type::U8))
}

fn call(function: &str, arguments: &[Value]) -> Bytes {
    let digest = INTERFACE.functions[function].digest();
    Call { window: 1, function: function.to_owned(), digest, arguments: encode_arguments(arguments) }.encode()
}

/// The function and the arguments of a command.
fn decode(data: &Bytes) -> (String, Vec<Value>) {
    let call = Call::decode(data).expect("a call as it was written");
    let arguments = INTERFACE.functions[&call.function].decode_arguments(&call.arguments);
    (call.function, arguments.expect("arguments as they were written"))
}

/// The command for which a number stands.
pub fn command(number: u64, is_ephemeral: bool) -> Bytes {
    let small = |number: u64| Value::U8(u8::try_from(number).expect("a small number"));
    let (event, tag) = (small(number % EVENTS), Value::U64(number));
    if is_ephemeral {
        return call("present", &[event, tag]);
    }
    match number / EVENTS % 8 {
        0..5 => call("hold", &[event, small(1 + number / 32 % 3), tag]),
        5..7 => call("sell", &[event, tag]),
        _ => call("refund", &[event, tag]),
    }
}

/// The number that stands for a command.
pub fn number_of(data: &Bytes) -> u64 {
    match decode(data).1.last() {
        Some(Value::U64(number)) => *number,
        other => panic!("a command ends with its number, not {other:?}"),
    }
}

/// A query for these keys.
pub fn request(keys: &[u8]) -> Bytes {
    call("look", &[Value::Bytes(keys.to_vec())])
}

/// What such a query has returned.
pub fn answer(reply: &[u8]) -> Bytes {
    match INTERFACE.functions["look"].decode_result(reply) {
        Ok(Some(Value::Bytes(answer))) => answer.into(),
        other => panic!("a query returns bytes, not {other:?}"),
    }
}

/// Whether a query for this key depends on the present time.
pub fn reads_clock(key: u8) -> bool {
    key.is_multiple_of(2)
}

/// Whether the hold with this number ends together with more rows than an entry deletes.
fn is_mass_expiry(number: u64) -> bool {
    number % 1_000 == 65
}

/// Whether the timer of a hold returns an error now.
fn timer_fails(id: u64, until_ms: u64, now_ms: u64) -> bool {
    id.is_multiple_of(4) && now_ms < until_ms + FAILS_FOR_MS
}

/// The name of the timer of a hold.
fn timer_of(event: u8, id: u64) -> String {
    format!("{event} {id}")
}

/// The keys that the trigger of a query watches. Who has read a range watches the key that changes with everything.
pub fn trigger_keys(reads: ReadSet) -> Vec<Key> {
    if reads.ranges.is_empty() { reads.keys.into_iter().collect() } else { vec![Key::from_static(&[2])] }
}

//! The service that some seeds run. It sells seats at events: seats are held briefly, and released unless they are sold
//! in time. Clients are present for as long as their sessions last.
//!
//! | command | what it does |
//! |---|---|
//! | `hold` | holds seats at an event; refused if too many are taken |
//! | `sell` | sells the oldest hold of an event |
//! | `refund` | refunds the oldest sale; only for clerks, if the version has a description |
//! | `register` | writes or deletes a row of the [`guests`] |
//! | `present` | marks a client as present at a place until its session ends |
//!
//! Some holds also set a burst of timers, which fall due together.
//!
//! In later versions, each command also emits an event, and some send a request: see [`outside`].
//!
//! The `look` query returns one event or place for each key of [`super::backend`], in the same format, and each number
//! represents one command. All clients of the simulation therefore work with both components.

mod functions;
mod guest_model;
pub mod guests;
mod model;
pub mod outside;
mod outside_model;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use zraft::access::Claims;
use zraft::interface::{Call, Function, Interface, Type, Value, encode_arguments};
use zraft::machine::{Key, ReadSet};

use super::fuel::{Cost, LIMIT};
pub use functions::Seats;
pub use model::Model;

/// How long seats are held, in log time.
pub const HOLD_MS: u64 = 1500;
/// A timer can keep failing for this long after it is due.
const FAILS_FOR_MS: u64 = 1200;
/// The number of timers in a burst.
const BURST_TIMERS: u64 = 8;
/// The IDs of those timers are above all indexes. Their last two digits tell the timers of one burst apart.
const FIRST_BURST_ID: u64 = 1_000_000_000;
/// The last digits of the timer that crashes in some bursts.
const CULPRIT: u64 = 7;
/// The refusal of a call that runs out of fuel, with or without a verdict.
const OUT_OF_FUEL: &str = "out of fuel: it used up its fuel";
/// The number of events, and also of places.
const EVENTS: u64 = 4;
/// The number of seats per event.
const CAPACITY: u64 = 6;
/// The number of words per key in an answer.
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
        ("register", function(&[event.clone(), tag.clone()], outcome())),
        ("refund", function(&[event, tag.clone()], outcome())),
        ("present", function(&[("place", Type::U8), tag], None)),
        ("list", function(&[], Some(bytes()))),
        ("look", function(&[("keys", bytes())], Some(bytes()))),
    ];
    let functions = functions.map(|(name, function)| (name.to_owned(), function)).into();
    Arc::new(Interface { package: "sim:seats".to_owned(), functions, rules: None })
});

fn bytes() -> Type {
    Type::List(Box::new(Type::U8))
}

fn call(function: &str, arguments: &[Value]) -> Bytes {
    let digest = INTERFACE.functions[function].digest();
    Call { window: 1, function: function.to_owned(), digest, arguments: encode_arguments(arguments) }.encode()
}

/// Decodes a command into its function and arguments.
fn decode(data: &Bytes) -> (String, Vec<Value>) {
    let call = Call::decode(data).expect("a call as it was written");
    let arguments = INTERFACE.functions[&call.function].decode_arguments(&call.arguments);
    (call.function, arguments.expect("arguments as they were written"))
}

/// Returns the command that a number represents.
pub fn command(number: u64, is_ephemeral: bool) -> Bytes {
    let small = |number: u64| Value::U8(u8::try_from(number).expect("a small number"));
    let (event, tag) = (small(number % EVENTS), Value::U64(number));
    if is_ephemeral {
        return call("present", &[event, tag]);
    }
    if number % 7 < 2 && !is_mass_expiry(number) {
        return call("register", &[event, tag]);
    }
    match number / EVENTS % 8 {
        0..5 => call("hold", &[event, small(1 + number / 32 % 3), tag]),
        5..7 => call("sell", &[event, tag]),
        _ => call("refund", &[event, tag]),
    }
}

/// Returns whether only clerks may send the command that a number represents.
pub fn needs_role(number: u64) -> bool {
    decode(&command(number, false)).0 == "refund"
}

/// Returns the claims of a token.
pub fn claims(token: u64) -> Claims {
    let role = if token.is_multiple_of(2) { "clerk" } else { "visitor" };
    let claims = [("role", role.to_owned()), ("team", (1 + token % 3).to_string())];
    Claims(claims.map(|(name, value)| (name.to_owned(), vec![value])).into())
}

/// Parses the values of the claim `team`.
fn team_of(values: &[String]) -> u8 {
    values.first().map_or(0, |team| team.parse().expect("a number"))
}

/// Returns the number that represents a command.
pub fn number_of(data: &Bytes) -> u64 {
    match decode(data).1.last() {
        Some(Value::U64(number)) => *number,
        other => panic!("a command ends with its number, not {other:?}"),
    }
}

/// Encodes a query for these keys.
pub fn request(keys: &[u8]) -> Bytes {
    call("look", &[Value::Bytes(keys.to_vec())])
}

/// Decodes the reply to a query from [`request`].
pub fn answer(reply: &[u8]) -> Bytes {
    match INTERFACE.functions["look"].decode_result(reply) {
        Ok(Some(Value::Bytes(answer))) => answer.into(),
        other => panic!("a query returns bytes, not {other:?}"),
    }
}

/// Returns whether a query for this key depends on the current time.
pub fn reads_clock(key: u8) -> bool {
    key.is_multiple_of(2)
}

/// Returns whether the hold with this number expires together with more rows than one entry deletes.
fn is_mass_expiry(number: u64) -> bool {
    number % 1_000 == 65
}

/// Returns whether the timer of a hold, a response or a webhook fails at `now_ms`.
fn timer_fails(id: u64, until_ms: u64, now_ms: u64) -> bool {
    id.is_multiple_of(4) && now_ms < until_ms + FAILS_FOR_MS
}

/// Returns the IDs of the burst that the hold with this number sets at an entry. Each timer acts like that of a hold of
/// one seat. The IDs are odd, so that only their costs make them fail.
fn burst(number: u64, index: u64) -> impl Iterator<Item = u64> {
    let count = if number % 13 == 4 { BURST_TIMERS } else { 0 };
    (0..count).map(move |position| FIRST_BURST_ID + 100 * index + 2 * position + 1)
}

/// Returns the cost of the timer of a hold or a burst. Only a cost that fits on every engine lasts, so that a retry
/// eventually succeeds.
fn lapse_cost(id: u64, version: u64, until_ms: u64, now_ms: u64) -> Cost {
    match id.checked_sub(FIRST_BURST_ID).map(|id| (id / 100 % 4, id % 100)) {
        Some((0 | 2, _)) => Cost::of_heavy_timer(id),
        _ if now_ms >= until_ms + FAILS_FOR_MS => Cost::FREE,
        Some((1, CULPRIT)) => Cost::FATAL,
        Some((3, CULPRIT)) => Cost(2 * LIMIT),
        _ => Cost::of_call(id, version),
    }
}

/// Returns the cost of the timer of a response or a webhook.
fn handler_cost(subject: outside::Subject, version: u64, now_ms: u64) -> Cost {
    if now_ms < subject.since_ms + FAILS_FOR_MS { Cost::of_call(!subject.number, version) } else { Cost::FREE }
}

/// Returns the name of a hold's timer.
fn timer_of(event: u8, id: u64) -> String {
    format!("{event} {id}")
}

/// Returns the keys that a query's trigger watches. A query that has read a range watches the key that stands for any
/// change.
pub fn trigger_keys(reads: ReadSet) -> Vec<Key> {
    if reads.ranges.is_empty() { reads.keys.into_iter().collect() } else { vec![Key::from_static(&[2])] }
}

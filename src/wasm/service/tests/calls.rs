//! Tests of function calls against a replica's state.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::interface::{Call, Value, encode_arguments};
use crate::machine::{BackendCommand, Caller, Fault, GuestFault, Moment};
use crate::service::{Service, ServiceFactory, State};
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};
use crate::wasm::Meter;
use crate::wasm::config::new_engine;
use crate::wasm::service::Instances;
use crate::wasm::service::pool::Pool;
use crate::wasm::watchdog::Watchdog;

const CLUSTER: ClusterId = ClusterId(7);

/// Enough for the tests, and quickly exhausted by endless loops.
const SMALL: Budgets =
    Budgets { apply_fuel: 50_000_000, query_fuel: 50_000_000, chunk_fuel: 100_000_000, memory_bytes: 16 << 20 };

fn at(index: u64) -> Moment {
    Moment { index, time_ms: 1_000_000 + index }
}

fn start(service: &WasmService, meter: &Arc<Meter>) -> Service {
    let factory = ServiceFactory::new(service.functions(CLUSTER, SMALL, Arc::clone(meter)), SMALL.memory_bytes);
    factory.start(Bytes::from_static(b"config"), State::default())
}

fn call(function: &str, arguments: &[Value]) -> Bytes {
    let digest = SERVICE.interface().functions[function].digest();
    Call { window: 1, function: function.to_owned(), digest, arguments: encode_arguments(arguments) }.encode()
}

fn value(function: &str, reply: Result<Bytes, String>) -> Result<Option<Value>, String> {
    reply.map(|reply| SERVICE.interface().functions[function].decode_result(&reply).unwrap())
}

fn try_apply(
    backend: &mut Service,
    index: u64,
    function: &str,
    arguments: &[Value],
) -> Result<Result<Option<Value>, String>, Fault> {
    let caller = Some(Box::new(Caller::default()));
    let command = BackendCommand { at: at(index), session: None, caller, data: call(function, arguments) };
    let outcome = backend.apply(&[command])?.remove(0);
    Ok(value(function, outcome.reply))
}

fn apply(backend: &mut Service, index: u64, function: &str, arguments: &[Value]) -> Result<Option<Value>, String> {
    try_apply(backend, index, function, arguments).unwrap()
}

fn query(backend: &mut Service, function: &str, arguments: &[Value]) -> Result<Option<Value>, String> {
    value(function, backend.query(at(100), &call(function, arguments)).unwrap().reply)
}

fn bytes(text: &str) -> Value {
    Value::Bytes(text.into())
}

fn some(value: Value) -> Value {
    Value::Option(Some(Box::new(value)))
}

fn everything(number: u32) -> Value {
    let boxed = |value| Some(Box::new(value));
    Value::Tuple(vec![
        Value::Bool(number % 2 == 1),
        Value::S8(-8),
        Value::U8(200),
        Value::S16(-3000),
        Value::U16(60_000),
        Value::S32(i32::MIN),
        Value::U32(u32::MAX),
        Value::S64(i64::MIN),
        Value::U64(u64::MAX),
        Value::F32(0.5),
        Value::F64(-1e300),
        Value::Char('é'),
        Value::String("größer".to_owned()),
        bytes("raw"),
        Value::List(vec![Value::String("a".to_owned()), Value::String(String::new())]),
        if number == 0 { Value::Option(None) } else { some(Value::U32(number)) },
        Value::Result(if number == 0 { Ok(boxed(Value::U32(7))) } else { Err(boxed(Value::String("no".to_owned()))) }),
        Value::Tuple(vec![Value::U8(1), Value::String("x".to_owned())]),
        Value::Case(number % 2, None),
        Value::Flags(vec![true, false, number == 1]),
        match number {
            0 => Value::Case(0, None),
            1 => Value::Case(1, boxed(Value::F64(2.5))),
            _ => Value::Case(2, boxed(Value::String("name".to_owned()))),
        },
    ])
}

#[test]
fn values_of_all_types_round_trip() {
    on_guest_thread(|| {
        let mut backend = start(&SERVICE, &Arc::default());
        for number in 0..3 {
            let value = everything(number);
            assert_eq!(apply(&mut backend, 1, "echo", std::slice::from_ref(&value)), Ok(Some(value)));
        }
    });
}

#[test]
fn calls_share_the_store_and_nothing_else() {
    on_guest_thread(|| {
        let mut backend = start(&SERVICE, &Arc::default());
        for (index, key) in [(1, "a"), (2, "b"), (3, "c")] {
            assert_eq!(apply(&mut backend, index, "put", &[bytes(key), bytes("value")]), Ok(None));
        }
        assert_eq!(query(&mut backend, "get", &[bytes("b")]), Ok(Some(some(bytes("value")))));
        assert_eq!(query(&mut backend, "get", &[bytes("d")]), Ok(Some(Value::Option(None))));
        let range = Value::Tuple(vec![bytes("b"), Value::Option(None)]);
        let entry = |key| Value::Tuple(vec![bytes(key), bytes("value")]);
        let page = Value::Tuple(vec![Value::List(vec![entry("c"), entry("b")]), Value::Option(None)]);
        assert_eq!(query(&mut backend, "scan", &[range, Value::Case(1, None), Value::U32(10)]), Ok(Some(page)));
        for index in 7..9 {
            let expected = Value::Tuple(vec![Value::U64(index), Value::U32(1)]);
            assert_eq!(apply(&mut backend, index, "index", &[]), Ok(Some(expected)), "an instance for each call");
        }
        assert!(query(&mut backend, "put", &[bytes("d"), bytes("value")]).is_err(), "a query cannot write");
    });
}

#[test]
fn a_call_that_fails_says_why_and_writes_nothing() {
    on_guest_thread(|| {
        let mut backend = start(&SERVICE, &Arc::default());
        for (how, expected) in [
            (0, "trap: "),
            (1, "out of fuel: "),
            (2, "out of memory: it asked for 268566528 bytes of memory and may have 268435456"),
            (4, "out of fuel: "),
        ] {
            let reason = apply(&mut backend, 1, "fail", &[Value::U32(how)]).unwrap_err();
            assert!(reason.starts_with(expected), "{how}: {reason}");
        }
        assert_eq!(apply(&mut backend, 2, "get", &[bytes("ended")]), Ok(Some(Value::Option(None))));
        assert_eq!(apply(&mut backend, 3, "fail", &[Value::U32(9)]), Ok(None));
        assert_eq!(apply(&mut backend, 4, "get", &[bytes("ended")]), Ok(Some(some(bytes("ended")))));
    });
}

#[test]
fn a_stack_overflow_is_a_fault_about_which_replicas_must_agree() {
    on_guest_thread(|| {
        let mut backend = start(&SERVICE, &Arc::default());
        let failed = try_apply(&mut backend, 1, "fail", &[Value::U32(3)]);
        assert!(matches!(failed, Err(Fault::Guest { kind: GuestFault::StackOverflow, .. })), "{failed:?}");
    });
}

/// Both engines run the same code, and the cost of a call does not depend on where its memory comes from.
#[test]
fn fuel_is_the_same_with_and_without_the_pool_and_in_every_call() {
    on_guest_thread(|| {
        let engine = new_engine().unwrap();
        let component = wasmtime::component::Component::new(&engine, &COMPONENT[..]).unwrap();
        let source = (&COMPONENT[..], Digest::of(&COMPONENT));
        let fresh = WasmService::new(&engine, &component, source, Instances::default(), Watchdog::default()).unwrap();
        let used = [&fresh, &*SERVICE, &*SERVICE].map(|service| {
            let meter = Arc::default();
            let mut backend = start(service, &meter);
            (1..9)
                .map(|index| {
                    apply(&mut backend, index, "echo", &[everything(1)]).unwrap();
                    apply(&mut backend, index, "put", &[bytes("key"), bytes("value")]).unwrap();
                    meter.total_fuel()
                })
                .collect::<Vec<_>>()
        });
        assert!(used[0][0] > 4_000, "{used:?}");
        assert_eq!(used[0], used[1]);
        assert_eq!(used[1], used[2]);
    });
}

#[test]
fn crashes_are_counted_and_other_refusals_are_not() {
    const WIT: &str = "package demo:crash; interface api { crash: func(); } world crash { export api; }";
    const CODE: &str = r#"(module (func (export "demo:crash/api#crash") unreachable))"#;
    let crashing = service(&component(WIT, CODE)).unwrap();
    on_guest_thread(move || {
        let (meter, digest) = (Arc::default(), crashing.interface().functions["crash"].digest());
        let call = Call { window: 1, function: "crash".to_owned(), digest, arguments: encode_arguments(&[]) };
        let mut backend = start(&crashing, &meter);
        let caller = Some(Box::new(Caller::default()));
        let command = BackendCommand { at: at(1), session: None, caller, data: call.encode() };
        assert!(backend.apply(&[command]).unwrap()[0].reply.is_err());
        assert!(backend.query(at(2), &call.encode()).unwrap().reply.is_err());
        assert!(backend.query(at(2), b"not a call").unwrap().reply.is_err());
        assert_eq!(meter.service_crashes(), 2);
    });
}

#[test]
fn calls_of_wasi_cost_fuel() {
    const WIT: &str = "package demo:dice;
        interface api { roll: func() -> u64; }
        world dice { import wasi:random/random@0.2.0; export api; }
        package wasi:random@0.2.0 { interface random { get-random-u64: func() -> u64; } }";
    const CODE: &str = r#"(module
        (import "wasi:random/random@0.2.0" "get-random-u64" (func $random (result i64)))
        (memory (export "memory") 1)
        (func (export "demo:dice/api#roll") (result i64) (call $random)))"#;
    let dice = service(&component(WIT, CODE)).unwrap();
    on_guest_thread(move || {
        let (meter, digest) = (Arc::default(), dice.interface().functions["roll"].digest());
        let call = Call { window: 1, function: "roll".to_owned(), digest, arguments: encode_arguments(&[]) };
        let caller = Some(Box::new(Caller::default()));
        let command = BackendCommand { at: at(1), session: None, caller, data: call.encode() };
        let outcomes = start(&dice, &meter).apply(&[command]).unwrap();
        assert!(outcomes[0].reply.is_ok(), "{outcomes:?}");
        assert!(meter.total_fuel() >= 100, "{} for a few instructions and a random number", meter.total_fuel());
    });
}

#[test]
fn threads_wait_when_the_pool_has_no_free_slot() {
    let pool = Pool::new(0).expect("this test needs the address space for a pool");
    let component = wasmtime::component::Component::new(&pool.engine, &COMPONENT[..]).unwrap();
    let digest = Digest::of(&COMPONENT);
    let pooled = Instances { slots: Some(pool.slots), rollback: None };
    let service = WasmService::new(&pool.engine, &component, (&COMPONENT, digest), pooled, Watchdog::default());
    let service = service.unwrap();
    let threads: Vec<_> = (0..100)
        .map(|_| {
            let service = service.clone();
            let thread = std::thread::Builder::new().stack_size(crate::wasm::GUEST_THREAD_STACK_BYTES);
            thread.spawn(move || (0..20).all(|_| service.try_start(1_000_000).is_ok())).unwrap()
        })
        .collect();
    assert!(threads.into_iter().all(|thread| thread.join().unwrap()));
}

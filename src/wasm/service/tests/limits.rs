//! Tests that every node enforces the documented limits of a call, and that entries of earlier levels keep theirs.

use std::sync::Arc;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::interface::{Call, MAX_VALUES, Value, encode_arguments};
use crate::machine::{BackendCommand, Caller, Moment};
use crate::protocol::MAX_REPLY_BYTES;
use crate::service::{Service, ServiceFactory, State};
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};
use crate::wasm::config::new_engine;
use crate::wasm::service::Instances;
use crate::wasm::service::pool::Pool;
use crate::wasm::watchdog::Watchdog;

const WIT: &str = "package demo:limits;
    interface api {
        grow-table: func(elements: u32) -> u32;
        grow-memory: func(pages: u32) -> u32;
        record file { content: list<u8> }
        file-of: func(bytes: u32) -> result<option<file>, string>;
        flags-of: func(count: u32) -> list<bool>;
    }
    world limits { export api; }";

const CODE: &str = r#"(module
    (memory (export "memory") 1)
    (table TABLE funcref)
    (func (export "demo:limits/api#grow-table") (param i32) (result i32) (table.grow (ref.null func) (local.get 0)))
    (func (export "demo:limits/api#grow-memory") (param i32) (result i32) (memory.grow (local.get 0)))
    ;; Writes the address and the length of a list of zeroes.
    (func $zeroes (param $at i32) (param $length i32)
        (drop (memory.grow (i32.add (i32.shr_u (local.get $length) (i32.const 16)) (i32.const 1))))
        (i32.store (local.get $at) (i32.const 65536))
        (i32.store offset=4 (local.get $at) (local.get $length)))
    (func (export "demo:limits/api#file-of") (param i32) (result i32)
        (i32.store (i32.const 4) (i32.const 1))
        (call $zeroes (i32.const 8) (local.get 0))
        (i32.const 0))
    (func (export "demo:limits/api#flags-of") (param i32) (result i32)
        (call $zeroes (i32.const 0) (local.get 0))
        (i32.const 0)))"#;

const EARLIER: FeatureLevel = FeatureLevel::SERVICES;
const PRESENT: FeatureLevel = FeatureLevel::SERVICE_LIMITS;

/// Loads the service with these table limits, once outside the pool and once in it.
fn in_both_engines(table: &str) -> [WasmService; 2] {
    let bytes = component(WIT, &CODE.replace("TABLE", table));
    let pool = Pool::new(0).expect("these tests need the address space for a pool");
    let pooled = Instances { slots: Some(pool.slots), rollback: None };
    [(new_engine().unwrap(), Instances::default()), (pool.engine, pooled)].map(|(engine, instances)| {
        let component = wasmtime::component::Component::new(&engine, &bytes).unwrap();
        WasmService::new(&engine, &component, (&bytes, Digest::of(&bytes)), instances, Watchdog::default()).unwrap()
    })
}

/// Returns a new service at this level, and an encoded call with one numeric argument.
fn prepare(service: &WasmService, level: FeatureLevel, function: &str, number: u32) -> (Service, bytes::Bytes) {
    let budgets = Budgets::default();
    let factory = ServiceFactory::new(service.functions(ClusterId(7), budgets, Arc::default()), budgets.memory_bytes);
    let mut backend = factory.start(bytes::Bytes::new(), State::default());
    backend.set_level(level);
    let (digest, arguments) =
        (service.interface().functions[function].digest(), encode_arguments(&[Value::U32(number)]));
    (backend, Call { window: 1, function: function.to_owned(), digest, arguments }.encode())
}

/// Returns the size of a command's reply, or why it was refused.
fn command(service: &WasmService, level: FeatureLevel, function: &str, number: u32) -> Result<usize, String> {
    let (mut backend, data) = prepare(service, level, function, number);
    let (at, caller) = (Moment { index: 1, time_ms: 1 }, Some(Box::new(Caller::default())));
    let outcome = backend.apply(&[BackendCommand { at, session: None, caller, data }]).unwrap().remove(0);
    outcome.reply.map(|reply| reply.len())
}

/// Returns the size of a query's reply, or why it was refused.
fn query(service: &WasmService, level: FeatureLevel, function: &str, number: u32) -> Result<usize, String> {
    let (backend, data) = prepare(service, level, function, number);
    backend.query(Moment::default(), &data).unwrap().reply.map(|reply| reply.len())
}

#[test]
fn tables_and_memories_end_at_the_same_size_with_and_without_the_pool() {
    on_guest_thread(|| {
        for (table, most) in [("0", 1 << 20), ("0 50000", 50_000), ("0 1048576", 1 << 20), ("0 2000000", 1 << 20)] {
            let [fresh, pooled] = in_both_engines(table);
            for (function, most) in [("grow-table", most), ("grow-memory", 4095)] {
                for number in [most, most + 1, 70_000, 3_000_000, u32::MAX] {
                    let reply = command(&pooled, PRESENT, function, number);
                    assert_eq!(reply, command(&fresh, PRESENT, function, number), "{table}: {function} {number}");
                    assert_eq!(reply.is_ok(), number <= most, "{table}: {function} {number}: {reply:?}");
                }
            }
        }
    });
}

#[test]
fn entries_of_earlier_levels_grow_tables_as_they_did_on_that_node() {
    on_guest_thread(|| {
        let [fresh, pooled] = in_both_engines("0");
        assert!(command(&fresh, EARLIER, "grow-table", 40_000).is_ok());
        assert!(command(&pooled, EARLIER, "grow-table", 32_768).is_ok());
        let refusal = "trap: it asked for a table of 40000 elements, and was built with a maximum of 32768";
        assert_eq!(command(&pooled, EARLIER, "grow-table", 40_000), Err(refusal.to_owned()));
        let [_, large] = in_both_engines("40000");
        assert!(command(&large, EARLIER, "grow-table", 1).is_ok(), "it did not fit into the pool");
    });
}

#[test]
fn a_result_can_have_the_size_of_a_reply_and_the_error_for_a_larger_one_names_the_limit() {
    on_guest_thread(|| {
        let service = service(&component(WIT, &CODE.replace("TABLE", "0"))).unwrap();
        // Two cases and a length.
        let overhead = 6;
        assert_eq!(query(&service, PRESENT, "file-of", (MAX_REPLY_BYTES - overhead) as u32), Ok(MAX_REPLY_BYTES));
        assert_eq!(command(&service, PRESENT, "file-of", 4 << 20), Ok((4 << 20) + overhead));
        let refusal = Err("the result exceeds 16 MiB or 4194304 values: return it in parts".to_owned());
        assert_eq!(query(&service, PRESENT, "file-of", 100 << 20), refusal);
        assert_eq!(command(&service, PRESENT, "file-of", 100 << 20), refusal);
        assert_eq!(command(&service, PRESENT, "flags-of", MAX_VALUES as u32), refusal, "no client would decode it");
    });
}

#[test]
fn entries_of_earlier_levels_refuse_large_results_as_they_did() {
    on_guest_thread(|| {
        let service = service(&component(WIT, &CODE.replace("TABLE", "0"))).unwrap();
        let refusal = "broken contract: too much data is being copied between the host and the guest: fuel allocated \
                       for hostcalls has been exhausted";
        assert_eq!(command(&service, EARLIER, "file-of", 4 << 20), Err(refusal.to_owned()));
    });
}

//! What keeps the history of a service independent of the engine. The tests of level 8 pin what its logs still take from
//! wasmtime.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::interface::{Call, Value, encode_arguments};
use crate::machine::{BackendCommand, Budget, Fault, Moment};
use crate::protocol::BackendFault;
use crate::service::{ServiceFactory, State};
use crate::settings::Budgets;
use crate::types::ClusterId;
use crate::wasm::service::transfer;

const WIT: &str = "package demo:engines;
    interface api {
        spin: func(rounds: u32);
        trap: func(kind: u32);
        text-at: func(address: u32) -> string;
        record row { NAME: u8 }
        rows: func(count: u32) -> list<row>;
    }
    world engines { export api; }";

const CODE: &str = r#"(module
    (memory (export "memory") 16)
    (data (i32.const 16) "\ff")
    (table 2 funcref)
    (elem (i32.const 1) $other)
    (func $other (param i64))
    (func (export "demo:engines/api#spin") (param i32)
        (loop (br_if 0 (local.tee 0 (i32.sub (local.get 0) (i32.const 1))))))
    (func (export "demo:engines/api#trap") (param i32)
        (if (i32.lt_u (local.get 0) (i32.const 3)) (then (call_indirect (local.get 0))))
        (if (i32.eq (local.get 0) (i32.const 3)) (then (i32.store (i32.const -1) (i32.const 0))))
        (if (i32.eq (local.get 0) (i32.const 4)) (then (drop (i32.div_u (i32.const 1) (i32.const 0)))))
        (if (i32.eq (local.get 0) (i32.const 5)) (then (drop (i32.div_s (i32.const 0x80000000) (i32.const -1)))))
        (if (i32.eq (local.get 0) (i32.const 6)) (then (drop (i32.trunc_f32_s (f32.const nan)))))
        unreachable)
    (func $slice (param $address i32) (param $length i32) (result i32)
        (i32.store (i32.const 0) (local.get $address))
        (i32.store (i32.const 4) (local.get $length))
        (i32.const 0))
    (func (export "demo:engines/api#text-at") (param i32) (result i32) (call $slice (local.get 0) (i32.const 1)))
    (func (export "demo:engines/api#rows") (param i32) (result i32) (call $slice (i32.const 64) (local.get 0))))"#;

/// Wasmtime accounts for the name of each field, so few rows reach the limit of a result.
const NAME_BYTES: usize = 20_000;
const ROW_BYTES: usize = 2 * 40 + NAME_BYTES;

const FUEL: u64 = 1_000_000;
/// A round takes five units.
const ROUNDS_PER_BUDGET: u32 = FUEL as u32 / 5;

const BEFORE: FeatureLevel = FeatureLevel(8);
const NOW: FeatureLevel = FeatureLevel::ANY_ENGINE;

static ENGINES: LazyLock<WasmService> =
    LazyLock::new(|| service(&component(&WIT.replace("NAME", &"a".repeat(NAME_BYTES)), CODE)).unwrap());

#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Passed,
    /// Each replica finds this refusal by itself.
    Refused(String),
    /// The call needs a verdict, which leads to this refusal.
    Ruled(String),
}

fn run(level: FeatureLevel, budget: Budget, function: &str, number: u32) -> Ending {
    let budgets = Budgets { apply_fuel: FUEL, ..Budgets::default() };
    let factory = ServiceFactory::new(ENGINES.functions(ClusterId(7), budgets, Arc::default()), budgets.memory_bytes);
    let mut service = factory.start(Bytes::new(), State::default());
    service.set_level(level);
    service.set_budget(budget);

    let digest = ENGINES.interface().functions[function].digest();
    let arguments = encode_arguments(&[Value::U32(number)]);
    let data = Call { window: 1, function: function.to_owned(), digest, arguments }.encode();
    let command = BackendCommand { at: Moment { index: 1, time_ms: 1 }, session: None, caller: None, data };
    match service.apply(&[command]) {
        Ok(mut outcomes) => outcomes.remove(0).reply.map_or_else(Ending::Refused, |_| Ending::Passed),
        Err(Fault::Guest { kind, message }) => {
            Ending::Ruled(service.refusal_of(&BackendFault { kind, message }).unwrap())
        }
        Err(host) => panic!("{host}"),
    }
}

#[test]
fn each_budget_has_ten_times_the_fuel_and_only_a_verdict_refuses_for_lack_of_it() {
    on_guest_thread(|| {
        let refusal = || "out of fuel: it used up its fuel".to_owned();
        let budgets = [(Budget::Configured, 1), (Budget::Repeated, 1), (Budget::Relaxed, 10), (Budget::Unlimited, 100)];
        for (budget, factor) in budgets {
            let rounds = factor * ROUNDS_PER_BUDGET;
            assert_eq!(run(NOW, budget, "spin", rounds / 10 * 8), Ending::Passed, "{budget:?}");
            assert_eq!(run(NOW, budget, "spin", rounds / 10 * 12), Ending::Ruled(refusal()), "{budget:?}");
            assert_eq!(run(BEFORE, budget, "spin", ROUNDS_PER_BUDGET / 10 * 12), Ending::Refused(refusal()));
        }
    });
}

#[test]
fn the_texts_of_traps_are_frozen_and_need_no_verdict() {
    on_guest_thread(|| {
        let texts = [
            "uninitialized element",
            "indirect call type mismatch",
            "undefined element: out of bounds table access",
            "out of bounds memory access",
            "integer divide by zero",
            "integer overflow",
            "invalid conversion to integer",
            "wasm `unreachable` instruction executed",
        ];
        for (kind, text) in (0..).zip(texts) {
            for level in [BEFORE, NOW] {
                let expected = Ending::Refused(format!("trap: wasm trap: {text}"));
                assert_eq!(run(level, Budget::Configured, "trap", kind), expected);
            }
        }
    });
}

#[test]
fn a_failure_that_only_the_engine_can_word_needs_a_verdict() {
    on_guest_thread(|| {
        let failures = [
            (16, "broken contract: invalid utf-8 sequence of 1 bytes from index 0"),
            (u32::MAX, "broken contract: string pointer/length out of bounds of memory"),
        ];
        for (address, text) in failures {
            assert_eq!(run(BEFORE, Budget::Configured, "text-at", address), Ending::Refused(text.to_owned()));
            assert_eq!(run(NOW, Budget::Configured, "text-at", address), Ending::Ruled(text.to_owned()));
        }
    });
}

#[test]
fn the_engines_limit_of_a_result_has_a_margin_and_needs_a_verdict() {
    on_guest_thread(|| {
        let most = (transfer::MAX_BYTES / ROW_BYTES) as u32;
        assert_eq!(run(BEFORE, Budget::Relaxed, "rows", most), Ending::Passed);
        assert_eq!(run(BEFORE, Budget::Relaxed, "rows", most + 1), Ending::Refused(transfer::too_large()));
        assert_eq!(run(NOW, Budget::Configured, "rows", most + 1), Ending::Ruled(transfer::too_large()));
        assert_eq!(run(NOW, Budget::Relaxed, "rows", most + 1), Ending::Passed);
    });
}

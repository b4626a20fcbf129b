//! Compares calls in rolled back instances with calls of the unchanged component in fresh ones.
//!
//! These tests run a sample. `ROLLBACK_CALLS=100000 ROLLBACK_MODULES=1000 cargo test --lib on_linux_rollback`
//! runs more.

mod generated;

use std::sync::Arc;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use zraft_test_support::components::cache_dir;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::interface::Value;
use crate::machine::{Budget, Moment, Seed};
use crate::service::{CallContext, Invocation, KeyRange, Order, Page, Returned, State, Transaction};
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};
use crate::wasm::Meter;
use crate::wasm::config::new_engine;
use crate::wasm::instrument::{Obstacle, instrument};
use crate::wasm::service::Instances;
use crate::wasm::service::rollback::max_idle_instances;
use crate::wasm::watchdog::Watchdog;

static LEAKY: LazyLock<Vec<u8>> = LazyLock::new(|| component(include_str!("leaky.wit"), include_str!("leaky.wat")));

/// The size of the memory of `leaky.wat`. Its actions below this number leave the instance reusable.
const LEAKY_MEMORY_BYTES: u32 = 8 << 16;
const HARMLESS_ACTIONS: u32 = 7;
const ACTIONS: u32 = 13;

/// Enough to read all of that memory.
const FUEL: u64 = 2_000_000;

/// A world with one function, `run`, for modules that the tests write.
const RUN_WIT: &str = "package demo:run;
    interface api { run: func(number: u32) -> u64; }
    world run { import wasi:random/random@0.2.0; export api; }
    package wasi:random@0.2.0 { interface random { get-random-u64: func() -> u64; } }";

/// All that can be observed of a call.
#[derive(Debug, PartialEq)]
struct Observed {
    result: Result<Returned, String>,
    writes: Option<Page>,
    fuel: u64,
    memory_bytes: u64,
}

/// A component, as a node loads it and as it was uploaded.
struct Pair {
    rolled_back: WasmService,
    original: WasmService,
    meter: Arc<Meter>,
    index: u64,
    level: FeatureLevel,
}

impl Pair {
    /// Has its own engine, so that other tests do not evict its idle instances.
    fn of(bytes: &[u8]) -> Self {
        Self::in_engine(&Wasm::in_process(cache_dir()).unwrap(), bytes)
    }

    fn in_engine(wasm: &Wasm, bytes: &[u8]) -> Self {
        wasm.check_rollback().expect("these tests need a system that supports rollback");
        let Ok(WasmComponent::Service(rolled_back)) = wasm.compile_component(bytes) else { panic!("no service") };
        let (engine, fresh) = (new_engine().unwrap(), Instances::default());
        let component = wasmtime::component::Component::new(&engine, bytes).unwrap();
        let original = WasmService::new(&engine, &component, (bytes, Digest::of(bytes)), fresh, Watchdog::default());
        // The last level at which each unit of fuel can decide an outcome, including those of the start.
        let level = FeatureLevel(8);
        Self { rolled_back, original: original.unwrap(), meter: Arc::default(), index: 0, level }
    }

    /// Makes a call in both ways, and returns what both have in common.
    #[track_caller]
    fn call(&mut self, invocation: &Invocation<'_>, is_query: bool, fuel: u64) -> Observed {
        self.index += 1;
        let call = (self.index, self.level, invocation, is_query);
        let observed = observe(&self.rolled_back, &self.meter, call, fuel);
        let expected = observe(&self.original, &Arc::default(), call, fuel);
        assert_eq!(observed, expected, "call {}: {invocation:?}", self.index);
        observed
    }

    #[track_caller]
    fn command(&mut self, function: &str, arguments: &[u32]) -> Observed {
        self.call(&invocation(function, arguments), false, FUEL)
    }
}

fn invocation<'a>(function: &'a str, arguments: &[u32]) -> Invocation<'a> {
    Invocation::Call { function, arguments: arguments.iter().copied().map(Value::U32).collect() }
}

/// Makes a call on an empty state. Consecutive calls belong to different clusters, which share the instances.
fn observe(
    service: &WasmService,
    meter: &Arc<Meter>,
    (index, level, invocation, is_query): (u64, FeatureLevel, &Invocation<'_>, bool),
    fuel: u64,
) -> Observed {
    let budgets = Budgets { apply_fuel: fuel, query_fuel: fuel, chunk_fuel: fuel, ..Budgets::default() };
    let functions = service.functions(ClusterId((index % 3).into()), budgets, Arc::clone(meter));
    let (at, config) = (Moment { index, time_ms: index }, Bytes::from(format!("the config at {index}")));
    let context = CallContext { at, config, level, seed: Some(Seed::FIXED), ..CallContext::default() };
    let transaction = match is_query {
        true => Transaction::query(State::default(), context.clone()),
        false => Transaction::command(State::default(), context.clone(), None, u64::MAX),
    };
    let completed = functions.run(invocation.clone(), transaction, Budget::Configured).unwrap();
    let scan = |state| Transaction::query(state, context).scan(&KeyRange::default(), Order::Ascending, 100).unwrap();
    let writes = completed.transaction.into_state().ok().map(scan);
    Observed { result: completed.result, writes, fuel: completed.fuel, memory_bytes: meter.take().memory_bytes }
}

/// A component of [`RUN_WIT`] with these items, and this body of `run`.
fn runner(items: &str, body: &str) -> Vec<u8> {
    let run = format!(r#"(func (export "demo:run/api#run") (param $number i32) (result i64) {body})"#);
    component(RUN_WIT, &format!("(module {items} {run})"))
}

fn from_environment(name: &str, sample: u64) -> u64 {
    std::env::var(name).map_or(sample, |number| number.parse().unwrap())
}

#[test]
fn no_call_sees_anything_of_an_earlier_one() {
    on_guest_thread(|| {
        let (mut pair, mut rng) = (Pair::of(&LEAKY), ChaCha12Rng::seed_from_u64(1));
        let (calls, data) = (from_environment("ROLLBACK_CALLS", 3_000), Bytes::from_static(b"some data"));
        let mut seen = 0;
        for _ in 0..calls {
            // The addresses that the start has written, or any other.
            let special = [0, 140_000, 400_000].get(rng.random_range(0..20)).copied();
            let at = special.unwrap_or_else(|| rng.random_range(0..LEAKY_MEMORY_BYTES - 10_000) & !7);
            let actions = if rng.random_ratio(1, 5) { ACTIONS } else { HARMLESS_ACTIONS };
            let action = rng.random_range(0..actions);
            // Reading all pages maps them, after which writes to them would be found without watching for faults.
            let action = if action == 1 && rng.random_ratio(3, 4) { 0 } else { action };
            let invocation = match rng.random_range(0..30) {
                0 => Invocation::Timer { name: "timer", data: &data },
                1 => Invocation::SessionEnded { session: 7, deleted: &[] },
                2 => Invocation::Migrate { argument: &data, progress: None },
                _ => invocation("step", &[action, at, std::mem::replace(&mut seen, at)]),
            };
            let is_query = matches!(invocation, Invocation::Call { .. }) && rng.random_ratio(1, 4);
            pair.call(&invocation, is_query, FUEL);
        }
        let (rolled_back, fresh) = (pair.meter.rolled_back_calls(), pair.meter.fresh_calls());
        assert!(rolled_back > calls * 3 / 4 && fresh > calls / 20, "{rolled_back} and {fresh}");
    });
}

#[test]
fn only_a_call_that_traps_grows_or_takes_a_handle_costs_the_next_one_its_instance() {
    on_guest_thread(|| {
        let mut pair = Pair::of(&LEAKY);
        (0..2).for_each(|_| drop(pair.command("step", &[0, 64, 64])));
        for action in 0..ACTIONS {
            let before = pair.meter.fresh_calls();
            let is_ok = pair.command("step", &[action, 64, 64]).result.is_ok();
            assert_eq!(is_ok, !(8..=10).contains(&action), "action {action}");
            pair.command("step", &[0, 64, 64]);
            assert_eq!(pair.meter.fresh_calls() - before, u64::from(action >= HARMLESS_ACTIONS), "action {action}");
        }
    });
}

#[test]
fn a_call_runs_out_of_fuel_at_the_same_budget_even_within_the_start() {
    on_guest_thread(|| {
        let mut pair = Pair::of(&LEAKY);
        let step = invocation("step", &[0, 64, 64]);
        let needed = pair.call(&step, false, FUEL).fuel;
        let outcomes = (0..needed + 3).map(|fuel| {
            (0..2).for_each(|_| drop(pair.call(&step, false, FUEL)));
            pair.call(&step, false, fuel).result.is_ok()
        });
        let outcomes: Vec<_> = outcomes.collect();
        assert!(outcomes.is_sorted() && !outcomes[0] && outcomes[outcomes.len() - 1], "{outcomes:?}");
    });
}

#[test]
fn a_result_has_the_same_limit_although_the_added_functions_have_none() {
    let bytes = component(
        "package demo:run; interface api { run: func(length: u32) -> list<u8>; } world run { export api; }",
        r#"(module (memory (export "memory") 64)
            (func (export "demo:run/api#run") (param i32) (result i32)
                (i32.store (i32.const 4) (local.get 0))
                (i32.const 0)))"#,
    );
    on_guest_thread(move || {
        // At this level, a list can have about 3 MiB.
        let mut pair = Pair { level: FeatureLevel::SERVICES, ..Pair::of(&bytes) };
        for length in [10, 4_000_000, 10, 10, 4_000_000] {
            assert_eq!(pair.command("run", &[length]).result.is_ok(), length == 10);
        }
        assert_eq!(pair.meter.rolled_back_calls(), 2);
    });
}

#[test]
fn a_component_with_other_state_always_gets_fresh_instances() {
    const MEMORY: &str = r#"(memory (export "memory") 1)"#;
    let table = format!("{MEMORY} (table 1 funcref) (elem $passive func $f) (func $f)");
    let change_table =
        |change| runner(&table, &format!("(ref.is_null (table.get (i32.const 0))) {change} i64.extend_i32_u"));
    let cases = [
        (change_table("(table.set (i32.const 0) (ref.func $f))"), Obstacle::Instructions),
        (change_table("(table.fill (i32.const 0) (ref.func $f) (i32.const 1))"), Obstacle::Instructions),
        (change_table("(table.init $passive (i32.const 0) (i32.const 0) (i32.const 1))"), Obstacle::Instructions),
        (change_table("(table.copy (i32.const 0) (i32.const 0) (i32.const 1))"), Obstacle::Instructions),
        (change_table("(drop (table.grow (ref.func $f) (i32.const 1)))"), Obstacle::Instructions),
        (change_table("(elem.drop $passive)"), Obstacle::Instructions),
        (
            runner(&format!(r#"{MEMORY} (data $passive "data")"#), "(data.drop $passive) (i64.const 0)"),
            Obstacle::Instructions,
        ),
        (
            runner(&format!("{MEMORY} (global (mut funcref) (ref.null func))"), "(i64.const 0)"),
            Obstacle::ReferenceGlobal,
        ),
        (runner(&format!("{MEMORY} (memory 1)"), "(i64.const 0)"), Obstacle::Memories),
        (runner(r#"(memory (export "memory") 0)"#, "(i64.const 0)"), Obstacle::Memories),
        (runner("", "(i64.const 0)"), Obstacle::Memories),
        (
            runner(&(MEMORY.to_owned() + &"(global (mut i32) (i32.const 0))".repeat(4_097)), "(i64.const 0)"),
            Obstacle::ManyGlobals,
        ),
    ];
    on_guest_thread(|| {
        for (number, (bytes, obstacle)) in cases.into_iter().enumerate() {
            assert_eq!(instrument(&bytes, Digest::of(&bytes)).err(), Some(obstacle), "case {number}");
            let mut pair = Pair::in_engine(&WASM, &bytes);
            assert!((0..4).all(|_| pair.command("run", &[0]).result.is_ok()), "case {number}");
            assert_eq!(pair.meter.rolled_back_calls(), 0, "case {number}");
        }
    });
}

#[test]
fn state_outside_of_the_outermost_modules_is_an_obstacle() {
    let obstacle = |items: &str| {
        let text = format!(
            r#"(component $outer
                (core module $m (memory (export "memory") 1) (func (export "run")))
                (core instance $i (instantiate $m))
                (func (export "run") (canon lift (core func $i "run")))
                {items})"#
        );
        instrument(&wat::parse_str(text).unwrap(), Digest::of(b"")).err()
    };
    assert_eq!(obstacle("(component (type u32))"), None);
    for (items, expected) in [
        ("(core instance (instantiate $m))", Obstacle::Memories),
        ("(component (core module $inner) (core instance (instantiate $inner)))", Obstacle::Composed),
        (
            "(component (alias outer $outer $m (core module $same)) (core instance (instantiate $same)))",
            Obstacle::Composed,
        ),
        ("(alias outer $outer $m (core module))", Obstacle::Composed),
        ("(type $r (resource (rep i32))) (core func (canon resource.new $r))", Obstacle::BuiltIn),
        (r#"(alias core export $i "zraft:memory" (core memory))"#, Obstacle::Invalid),
    ] {
        assert_eq!(obstacle(items), Some(expected), "{items}");
    }
}

#[test]
fn a_start_that_calls_the_host_runs_for_every_call() {
    let bytes = wat::parse_str(
        r#"(component
            (import "wasi:random/random@0.2.0" (instance $random (export "get-random-u64" (func (result u64)))))
            (core func $random (canon lower (func $random "get-random-u64")))
            (core module $m
                (import "host" "random" (func $random (result i64)))
                (memory 1)
                (func $start (i64.store (i32.const 8) (call $random)))
                (start $start)
                (func (export "run") (result i64) (i64.load (i32.const 8))))
            (core instance $i (instantiate $m (with "host" (instance (export "random" (func $random))))))
            (func (export "run") (result u64) (canon lift (core func $i "run"))))"#,
    );
    on_guest_thread(|| {
        let mut pair = Pair::of(&bytes.unwrap());
        let results: Vec<_> = (0..4).map(|_| pair.command("run", &[]).result.unwrap()).collect();
        assert!(results[2] != results[3] && pair.meter.rolled_back_calls() == 0);
        assert_eq!(pair.rolled_back.try_start(FUEL).unwrap().1, Some(Obstacle::StartCallsHost));
    });
}

#[test]
fn an_instance_is_dropped_when_it_has_many_written_pages_or_was_copied_often() {
    let fill = "(memory.fill (i32.const 0) (i32.const 1) (local.get $number)) (i64.const 0)";
    let bytes = runner(r#"(memory (export "memory") 128)"#, fill);
    on_guest_thread(move || {
        let mut pair = Pair::of(&bytes);
        let mut fresh_calls = |sizes: &[u32]| {
            let before = pair.meter.fresh_calls();
            sizes.iter().for_each(|size| drop(pair.call(&invocation("run", &[*size]), false, 1 << 30)));
            pair.meter.fresh_calls() - before
        };
        assert_eq!(fresh_calls(&[1; 200]), 2, "the first instance provides the image");
        assert_eq!(fresh_calls(&[5 << 20, 1, 1]), 1);
        assert_eq!(fresh_calls(&[3 << 20, 1, 1]), 0);
        assert_eq!(fresh_calls(&[1; 20]), 1, "the large call would slow down all later ones");
    });
}

#[test]
fn idle_instances_of_many_services_never_exhaust_the_pool() {
    const CACHE_BYTES: usize = 16 << 20;
    let wasm = Wasm::in_process(cache_dir()).unwrap().with_instance_cache_bytes(CACHE_BYTES);
    let load = |_| match wasm.compile_component(&LEAKY) {
        Ok(WasmComponent::Service(service)) => service,
        other => panic!("{other:?}"),
    };
    let services: Vec<_> = (0..max_idle_instances(CACHE_BYTES) + 8).map(load).collect();
    let (meter, step) = (Arc::default(), invocation("step", &[0, 64, 64]));
    let expected = on_guest_thread({
        let (service, step) = (services[0].without_rollback(), step.clone());
        move || observe(&service, &Arc::default(), (1, FeatureLevel::NEWEST, &step, false), FUEL).result
    });
    std::thread::scope(|scope| {
        for first in 0..16 {
            let calls = services.iter().cycle().skip(first * 5).take(100).flat_map(|service| [service; 2]);
            let run = || {
                calls.for_each(|service| {
                    assert_eq!(observe(service, &meter, (1, FeatureLevel::NEWEST, &step, false), FUEL).result, expected)
                })
            };
            let thread = std::thread::Builder::new().stack_size(crate::wasm::GUEST_THREAD_STACK_BYTES);
            thread.spawn_scoped(scope, run).unwrap();
        }
    });
    assert!(meter.rolled_back_calls() > 0);
}

#[test]
fn the_services_of_the_rust_sdk_are_rolled_back() {
    const SEATS: &[u8] = include_bytes!("../../../../../guests/dist/seats.wasm");
    const LEDGER: &[u8] = include_bytes!("../../../../../tests/components/ledger.wasm");
    const UNKNOWN_TARGET: &[u8] = include_bytes!("../../../../../tests/components/ledger-unknown.wasm");
    on_guest_thread(|| {
        let book = |bytes| (bytes, "book", Value::S64(2));
        for (bytes, function, number) in [(SEATS, "hold", Value::U32(2)), book(LEDGER), book(UNKNOWN_TARGET)] {
            let mut pair = Pair::of(bytes);
            let call = Invocation::Call { function, arguments: vec![Value::String("name".to_owned()), number] };
            assert!((0..20).all(|_| pair.call(&call, false, FUEL).result.is_ok()));
            assert_eq!(pair.meter.rolled_back_calls(), 18, "{function}");
        }
    });
}

#[test]
fn a_batch_changes_neither_results_nor_fuel_and_returns_its_instance() {
    // Each call sees what an earlier one has left, and one in five traps or grows the memory.
    let body = "(if (i32.eq (local.get $number) (i32.const 3)) (then unreachable))
        (if (i32.eq (local.get $number) (i32.const 7)) (then (drop (memory.grow (i32.const 1)))))
        (i64.store (i32.const 8) (i64.add (i64.load (i32.const 8)) (i64.extend_i32_u (memory.size))))
        (i64.load (i32.const 8))";
    let bytes = runner(r#"(memory (export "memory") 1)"#, body);
    on_guest_thread(move || {
        let (service, meter) = (Pair::of(&bytes).rolled_back, Arc::<Meter>::default());
        let run = |functions: &dyn crate::service::Functions, number| {
            let transaction = Transaction::command(State::default(), CallContext::default(), None, u64::MAX);
            let completed = functions.run(invocation("run", &[number]), transaction, Budget::Configured).unwrap();
            (completed.result, completed.fuel)
        };
        let fresh = service.without_rollback().functions(ClusterId(1), Budgets::default(), Arc::default());
        let [batched, other] = [(); 2].map(|()| service.functions(ClusterId(1), Budgets::default(), meter.clone()));

        let batch = batched.begin_batch().unwrap();
        (0..10).for_each(|number| assert_eq!(run(&*batched, number), run(&*fresh, number), "call {number}"));
        assert_eq!(meter.fresh_calls(), 4, "for the image, at first, after the trap and after growing");
        drop(batch);
        drop(run(&*other, 0));
        assert_eq!(meter.fresh_calls(), 4);
    });
}

#[test]
fn a_trial_is_not_recorded_and_stops_early() {
    let bytes = runner(r#"(memory (export "memory") 1)"#, "(loop $again (br $again)) (i64.const 0)");
    on_guest_thread(move || {
        let (service, meter) = (Pair::of(&bytes).rolled_back, Arc::<Meter>::default());
        let trials = service.functions(ClusterId(1), Budgets::default(), Arc::clone(&meter)).for_trials().unwrap();
        let transaction = Transaction::command(State::default(), CallContext::default(), None, u64::MAX);
        let completed = trials.run(invocation("run", &[0]), transaction, Budget::Configured).unwrap();

        assert!(completed.result.is_err() && completed.fuel < Budgets::default().apply_fuel / 100);
        assert_eq!((meter.total_fuel(), meter.service_crashes(), meter.functions().count()), (0, 0, 0));
        assert!(meter.failed_since(0).is_empty());
    });
}

#[test]
fn the_setting_turns_rollback_off() {
    let wasm = Wasm::in_process(cache_dir()).unwrap().without_rollback();
    assert_eq!(wasm.check_rollback(), Err("the setting `rollback` is off".to_owned()));
    let Ok(WasmComponent::Service(service)) = wasm.compile_component(&LEAKY) else { panic!("no service") };
    on_guest_thread(move || {
        let (meter, step) = (Arc::default(), invocation("step", &[0, 64, 64]));
        (1..=4).for_each(|index| drop(observe(&service, &meter, (index, FeatureLevel::NEWEST, &step, false), FUEL)));
        assert_eq!((meter.fresh_calls(), meter.rolled_back_calls()), (4, 0));
    });
}

//! Tests of what calls leave in the statistics and logs, and of what their callers learn of a crash.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::access::{ANONYMOUS, Rules};
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::machine::{Budget, Caller, Fault, Moment};
use crate::protocol::{BackendFault, FunctionUsage, LogCaller, LogScope};
use crate::service::{CallContext, Completed, Functions, Invocation, State, Transaction};
use crate::settings::Budgets;
use crate::types::ClusterId;
use crate::wasm::Meter;
use crate::wasm::service::Service;

const WIT: &str = "package demo:moody;
    interface api { work: func(); refuse: func() -> result; panic: func(); spin: func(); recurse: func(); }
    world moody { import wasi:cli/stderr@0.2.0; export api; }
    package wasi:io@0.2.0 {
        interface error { resource error; }
        interface streams {
            use error.{error};
            variant stream-error { last-operation-failed(error), closed }
            resource output-stream { blocking-write-and-flush: func(contents: list<u8>) -> result<_, stream-error>; }
        }
    }
    package wasi:cli@0.2.0 {
        interface stderr { use wasi:io/streams@0.2.0.{output-stream}; get-stderr: func() -> output-stream; }
    }";

/// What Rust prints for a panic, after a line of the program's own.
const STDERR: &str = "secret\n\nthread '<unnamed>' (1) panicked at src/lib.rs:212:12:\nattempt to divide by zero\n\
                      note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace\n";
const CAUSE: &str = "src/lib.rs:212: attempt to divide by zero";

static MOODY: LazyLock<WasmService> = LazyLock::new(|| {
    let code = format!(
        r#"(module
            (import "wasi:cli/stderr@0.2.0" "get-stderr" (func $stderr (result i32)))
            (import "wasi:io/streams@0.2.0" "[method]output-stream.blocking-write-and-flush"
                (func $write (param i32 i32 i32 i32)))
            (memory (export "memory") 1)
            (data (i32.const 64) {STDERR:?})
            (func $say (call $write (call $stderr) (i32.const 64) (i32.const {}) (i32.const 0)))
            (func $recurse (call $recurse))
            (func (export "demo:moody/api#work"))
            (func (export "demo:moody/api#refuse") (result i32) (i32.const 1))
            (func (export "demo:moody/api#panic") (call $say) unreachable)
            (func (export "demo:moody/api#spin") (loop (br 0)))
            (func (export "demo:moody/api#recurse") (call $say) (call $recurse)))"#,
        STDERR.len()
    );
    service(&component(WIT, &code)).unwrap()
});

fn described() -> WasmService {
    let interface = Arc::new(Interface { rules: Some(Rules::default()), ..Interface::clone(MOODY.interface()) });
    WasmService(Arc::new(Service { interface, ..Service::clone(&MOODY.0) }))
}

fn bind(service: &WasmService, meter: &Arc<Meter>) -> Arc<dyn Functions> {
    let budgets = Budgets { apply_fuel: 5_000_000, query_fuel: 6_000_000, ..Budgets::default() };
    service.functions(ClusterId(1), budgets, Arc::clone(meter))
}

fn user(name: &str) -> Caller {
    Caller { client: Some(name.to_owned()), ..Caller::default() }
}

/// Runs a command at an entry, or else a query.
fn run(functions: &dyn Functions, function: &str, entry: Option<u64>, caller: Caller) -> Result<Completed, Fault> {
    let at = Moment { index: entry.unwrap_or(1), time_ms: 1_000 };
    let context = CallContext { at, caller, config: Bytes::new(), level: FeatureLevel::NEWEST, seed: None };
    let transaction = match entry {
        Some(_) => Transaction::command(State::default(), context, None, u64::MAX),
        None => Transaction::query(State::default(), context),
    };
    functions.run(Invocation::Call { function, arguments: Vec::new() }, transaction, Budget::Configured)
}

fn refusal(service: &WasmService, function: &str, entry: Option<u64>, caller: Caller) -> String {
    match run(&*bind(service, &Arc::default()), function, entry, caller) {
        Err(Fault::Guest { kind, message }) => BackendFault { kind, message }.to_refusal(),
        completed => completed.unwrap().result.unwrap_err(),
    }
}

fn usage(meter: &Meter, function: &str, is_query: bool) -> Option<FunctionUsage> {
    let mut all = meter.functions().map(|counters| counters.usage());
    all.find(|usage| usage.function == function && usage.is_query == is_query)
}

#[test]
fn only_administrators_and_the_host_learn_why_a_described_function_has_crashed() {
    on_guest_thread(|| {
        let service = described();
        for entry in [Some(1), None] {
            for caller in [user("ann"), user(ANONYMOUS)] {
                let expected = "trap: the function failed; operators find the details with `zraft logs`";
                assert_eq!(refusal(&service, "panic", entry, caller), expected);
            }
            for caller in [Caller::default(), Caller::host()] {
                assert_eq!(refusal(&service, "panic", entry, caller), format!("trap: {CAUSE}"));
            }
        }
        let overflow = run(&*bind(&service, &Arc::default()), "recurse", Some(1), user("ann")).unwrap_err();
        assert!(matches!(overflow, Fault::Guest { message, .. } if message == "it recursed too deeply"));
    });
}

#[test]
fn the_refusal_of_a_query_that_has_crashed_is_not_shared_between_callers() {
    on_guest_thread(|| {
        let functions = bind(&described(), &Arc::default());
        let depends = |function, caller| run(&*functions, function, None, caller).unwrap().transaction.reads().caller;
        assert!(depends("panic", user("ann")) && depends("panic", Caller::default()));
        assert!(!depends("work", user("ann")));
    });
}

#[test]
fn a_lack_of_fuel_names_the_budget_in_fresh_and_rolled_back_instances_alike() {
    on_guest_thread(|| {
        for service in [described(), described().without_rollback()] {
            for (entry, fuel, flag) in [(Some(1), 5_000_000, "apply"), (None, 6_000_000, "query")] {
                // This leaves an instance to roll back.
                run(&*bind(&service, &Arc::default()), "work", entry, Caller::default()).unwrap();
                assert_eq!(
                    refusal(&service, "spin", entry, Caller::default()),
                    format!(
                        "out of fuel: it used up its {fuel} units of fuel; `zraft settings PEER --{flag}-fuel N` raises \
                         the limit"
                    )
                );
            }
        }
    });
}

#[test]
fn the_refusals_of_a_service_without_a_description_are_those_of_earlier_versions() {
    on_guest_thread(|| {
        assert_eq!(
            refusal(&MOODY, "panic", Some(1), user("ann")),
            "trap: wasm trap: wasm `unreachable` instruction executed: secret thread '<unnamed>' (1) panicked at \
             src/lib.rs:212:12: attempt to divide by zero note: run with `RUST_BACKTRACE=1` environment variable to \
             display a backtrace"
        );
        assert_eq!(refusal(&MOODY, "spin", Some(1), user("ann")), "out of fuel: it used up its fuel");
    });
}

#[test]
fn calls_are_counted_by_function_and_outcome() {
    on_guest_thread(|| {
        let meter = Arc::default();
        let functions = bind(&MOODY, &meter);
        for (entry, function) in (1..).zip(["work", "work", "refuse", "panic", "spin", "recurse"]) {
            drop(run(&*functions, function, Some(entry), user("ann")));
        }
        drop(run(&*functions, "work", None, user("ann")));
        let counts = |function, is_query| {
            let usage = usage(&meter, function, is_query).unwrap();
            (usage.calls(), usage.errors, usage.failures.into_keys().collect::<String>())
        };
        assert_eq!([counts("work", false), counts("work", true)], [(2, 0, String::new()), (1, 0, String::new())]);
        assert_eq!(counts("refuse", false), (1, 1, String::new()));
        for (function, fault) in [("panic", "panic"), ("spin", "fuel"), ("recurse", "stack")] {
            assert_eq!(counts(function, false), (1, 0, fault.to_owned()));
        }
        assert_eq!(usage(&meter, "spin", false).unwrap().fuel, 5_000_000);
        assert_eq!(usage(&meter, "refuse", true), None);
    });
}

#[test]
fn a_panic_is_one_record_and_replays_are_neither_logged_nor_counted_again() {
    on_guest_thread(|| {
        let meter = Arc::new(Meter::default());
        meter.set_restored_through(1);
        let (main, rebuilt) = (bind(&MOODY, &meter), bind(&MOODY, &meter));
        for (functions, entry) in [(&main, 1), (&main, 2), (&main, 2), (&rebuilt, 1), (&rebuilt, 2), (&rebuilt, 3)] {
            run(&**functions, "panic", Some(entry), user("ann")).unwrap();
        }
        let records = meter.log(LogScope::Replicated).read(None).records;
        let lines: Vec<_> = records.iter().map(|record| (record.index.0, record.text.as_str())).collect();
        assert_eq!(lines, [1, 2, 2, 3].map(|entry| [(entry, "secret"), (entry, CAUSE)]).concat());
        assert_eq!((records[1].function.as_str(), &records[1].caller), ("panic", &Some(LogCaller::User("ann".into()))));
        assert_eq!(usage(&meter, "panic", false).unwrap().failed(), 3, "the first entry is from before a restart");
        assert!(meter.log(LogScope::Local).read(None).records.is_empty());
    });
}

//! Small services in the text format, for what versions of wasmtime are known to count differently.

use serde_json::json;

use crate::replica::on_guest_thread;
use crate::{core_module, metered_call, with_service};

const WIT: &str = "
    package test:fuel;
    interface api { run: func(n: u32); }
    world fuel { export api; }";

/// The argument `$n`. The compiler treats constant lengths differently from those that it cannot know.
const N: u32 = 1000;

/// What the instructions work on.
const OPERANDS: &str = r#"
    (type $unit (func))
    (func $nothing)
    (func $crash (drop (i32.const 1)) unreachable)
    (table 2000 funcref)
    (elem (i32.const 0) func $nothing)
    (elem $functions func $nothing $nothing $nothing)
    (data $digits "0123456789")"#;

/// Nodes add the WASI adapter to a core module with these imports.
const PREVIEW_1: &str = r#"
    (import "wasi_snapshot_preview1" "clock_time_get" (func $clock (param i32 i64 i32) (result i32)))
    (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
    (data (i32.const 0) "\08\00\00\00\06\00\00\00hello\n")"#;

#[test]
fn starts() {
    let cases = &[
        ("", 1),
        (r#"(data (i32.const 0) "near") (data (i32.const 60000) "far")"#, 1),
        (r#"(data "passive")"#, 1),
        ("(global (mut i32) (i32.add (i32.const 1) (i32.const 2)))", 2),
        ("(func $f) (table 1000 funcref) (elem (i32.const 1) func $f $f $f)", 1),
        ("(func $f) (elem func $f $f $f)", 2),
        ("(func $f (memory.fill (i32.const 0) (i32.const 1) (i32.const 500))) (start $f)", 508),
    ];
    assert_cases(cases, |fields| fuel_of(fields, ""));
}

#[test]
fn calls_and_loops() {
    let cases = &[
        ("", 2),
        ("(call $nothing)", 4),
        ("(return_call $nothing)", 4),
        ("(call_indirect (i32.const 0))", 5),
        ("(call_ref $unit (ref.func $nothing))", 5),
        ("(loop (br_if 0 (local.tee $n (i32.sub (local.get $n) (i32.const 1)))))", 5002),
        ("(v128.store (i32.const 0) (f32x4.sqrt (i32x4.splat (local.get $n))))", 7),
    ];
    assert_cases(cases, |body| fuel_of(OPERANDS, body));
}

#[test]
fn bulk_operations() {
    let cases = &[
        ("(memory.copy (i32.const 0) (i32.const 8) (i32.const 0))", 6),
        ("(memory.copy (i32.const 0) (i32.const 8) (i32.const 16))", 22),
        ("(memory.copy (i32.const 0) (i32.const 8) (i32.const 60000))", 60006),
        ("(memory.copy (i32.const 0) (i32.const 8) (local.get $n))", 1006),
        ("(memory.fill (i32.const 0) (i32.const 7) (i32.const 16))", 22),
        ("(memory.fill (i32.const 0) (i32.const 7) (local.get $n))", 1006),
        ("(memory.init $digits (i32.const 0) (i32.const 0) (i32.const 10))", 16),
        ("(drop (memory.grow (i32.const 100)))", 4),
        ("(table.copy (i32.const 1) (i32.const 0) (local.get $n))", 1006),
        ("(table.fill (i32.const 0) (ref.func $nothing) (local.get $n))", 1006),
        ("(table.init $functions (i32.const 0) (i32.const 0) (i32.const 3))", 9),
        ("(drop (table.grow (ref.null func) (local.get $n)))", 1005),
    ];
    assert_cases(cases, |body| fuel_of(OPERANDS, body));
}

#[test]
fn the_wasi_adapter() {
    let cases = &[
        ("", 43),
        ("(if (call $clock (i32.const 0) (i64.const 1) (i32.const 64)) (then unreachable))", 267),
        ("(if (call $random (i32.const 64) (local.get $n)) (then unreachable))", 1477),
        ("(if (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 64)) (then unreachable))", 13596),
    ];
    assert_cases(cases, |body| fuel_of(PREVIEW_1, body));
}

/// The fuel of a failed timer counts toward its entry, and the hash chain covers the text of a refusal.
#[test]
fn traps() {
    let cases = &[
        ("unreachable", "2, trap: wasm trap: wasm `unreachable` instruction executed"),
        ("(call $crash)", "5, trap: wasm trap: wasm `unreachable` instruction executed"),
        ("(drop (i32.div_u (local.get $n) (i32.const 0)))", "1, trap: wasm trap: integer divide by zero"),
        ("(call_indirect (local.get $n))", "4, trap: wasm trap: uninitialized element"),
        (
            "(loop (i32.store (local.tee $n (i32.add (local.get $n) (i32.const 4))) (i32.const 1)) (br 0))",
            "1, trap: wasm trap: out of bounds memory access",
        ),
        (
            "(memory.copy (i32.const 65000) (i32.const 0) (local.get $n))",
            "1, trap: wasm trap: out of bounds memory access",
        ),
        ("(memory.copy (i32.const 0) (i32.const 0) (i32.const -1))", "1000000000, out of fuel: it used up its fuel"),
        (
            "(memory.fill (i32.const 65000) (i32.const 0) (local.get $n))",
            "1, trap: wasm trap: out of bounds memory access",
        ),
        (
            "(table.fill (i32.const 1500) (ref.null func) (local.get $n))",
            "1, trap: wasm trap: undefined element: out of bounds table access",
        ),
        (
            "(drop (memory.grow (i32.const 60000)))",
            "1, out of memory: it asked for 3932225536 bytes of memory and may have 268435456",
        ),
        (
            "(loop (memory.fill (i32.const 0) (i32.const 0) (i32.const 60000)) (br 0))",
            "1000000000, out of fuel: it used up its fuel",
        ),
    ];
    assert_cases(cases, |body| {
        let (fuel, refusal) = run(OPERANDS, body);
        format!("{fuel}, {}", refusal.expect(body))
    });
}

/// Lists all cases that differ, since their pattern shows what has changed.
fn assert_cases<Expected, Found>(cases: &'static [(&str, Expected)], measure: fn(&str) -> Found)
where
    Expected: std::fmt::Debug + Sync,
    Found: std::fmt::Debug + PartialEq<Expected> + 'static,
{
    on_guest_thread(move || {
        let mut wrong = Vec::new();
        for (code, expected) in cases {
            let found = measure(code);
            if found != *expected {
                wrong.push(format!("`{code}` gives {found:?} instead of {expected:?}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    });
}

fn fuel_of(fields: &str, body: &str) -> u64 {
    let (fuel, refusal) = run(fields, body);
    assert_eq!(refusal, None, "{fields} {body}");
    fuel
}

/// Calls a function with this body, in a module with these further fields. Returns its fuel, and any refusal.
fn run(fields: &str, body: &str) -> (u64, Option<String>) {
    let function = format!(r#"(func (export "test:fuel/api#run") (param $n i32) {body})"#);
    let module = core_module(WIT, &format!("{fields} {function}"));

    let (fuel, outcome) = with_service(&module, |replica| {
        // Only a second call can get a rolled back instance.
        let first = metered_call(replica, "run", &json!([N]));
        assert_eq!(metered_call(replica, "run", &json!([N])), first, "{body}");
        first
    });
    (fuel, outcome.err())
}

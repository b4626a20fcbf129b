//! The JavaScript engine, and how nodes load scripts.

use std::collections::BTreeSet;

use serde_json::json;
use zraft::machine::Caller;
use zraft::types::Digest;
use zraft::wasm::{Wasm, with_script};

use crate::languages::{Language, QUICKJS, read, script};
use crate::replica::{Replica, compile, on_guest_thread};

fn replica(name: &str) -> Replica {
    Replica::new(&compile(&Language::TypeScript.component(name)).unwrap())
}

/// Runs statements as a call, and returns why that has failed.
fn failure_of(statements: &str) -> String {
    let no_arguments = "__zraft.codec({ kind: 'record', fields: [] }, '')";
    let script = format!("{}__zraft.offer('spin', {no_arguments}, null, () => {{ {statements} }})", script("unruly"));
    Replica::new(&compile(&with_script(QUICKJS, &script)).unwrap()).call("spin", &json!([])).unwrap_err()
}

#[test]
fn no_error_and_no_work_of_a_call_is_lost() {
    let failures = [
        ("(async () => { await 1 })()", "it has left asynchronous work behind"),
        ("(async () => { throw new Error('not awaited') })()", "Error: not awaited"),
        ("throw new Error('half \\ud83d')", "Error: half \u{fffd}"),
        ("throw { code: 7n }", "it threw { code: 7n }, which is no Error"),
    ];
    on_guest_thread(move || {
        for (statements, expected) in failures {
            assert!(failure_of(statements).contains(expected), "{}", failure_of(statements));
        }
    });
}

#[test]
fn odd_values_fare_as_in_the_test_store() {
    on_guest_thread(|| {
        let observed = replica("edges").call("observe", &json!([])).unwrap().unwrap();
        let expected = String::from_utf8(read("guests/sdks/typescript/tests/observed.txt")).unwrap();
        assert_eq!(observed.as_array().unwrap().len(), expected.lines().count());
        observed.as_array().unwrap().iter().zip(expected.lines()).for_each(|(found, line)| assert_eq!(found, line));
    });
}

#[test]
fn values_of_all_types_pass_through_a_call() {
    on_guest_thread(|| {
        let low = json!({
            "small": [false, 0, -128, 0, -32_768, 0, i32::MIN],
            "wide": [0, i64::MIN.to_string(), 0, -9_007_199_254_740_991_i64],
            "floats": [["NaN", "NaN"], [-0.0, "-Infinity"]],
            "text": ["\0", "", "", ""],
            "by-id": [],
            "state": "open",
            "payments": [],
        });
        let high = json!({
            "small": [true, 255, 127, 65_535, 32_767, u32::MAX, i32::MAX],
            "wide": [u64::MAX.to_string(), i64::MAX.to_string(), 9_007_199_254_740_991_u64, 1],
            "floats": [[1.5, 0.1]],
            "text": ["😀", "a\0é😀".repeat(99), "AP8=", "gAE="],
            "by-id": [[7, "seven"], [1, null]],
            "state": "sold-out",
            "payments": [{ "gift-card": "x" }, "cash"],
        });
        let replica = replica("edges");
        let echo = |value, fails| replica.query_as(&Caller::default(), "echo", &json!([value, fails]));
        for value in [low.clone(), high] {
            assert_eq!([false, true].map(|fails| echo(value.clone(), fails)), [Ok(Ok(value.clone())), Ok(Err(value))]);
        }
        let mut rounded = low;
        rounded["wide"][2] = json!("9007199254740993");
        assert!(echo(rounded, false).unwrap_err().contains("at value.wide[2]: the integer is too large for a number"));
    });
}

#[test]
fn an_upgrade_converts_rows_fills_indexes_and_migrates() {
    on_guest_thread(|| {
        let mut replica = replica("ledger");
        for (account, amount) in [("ann", 3), ("bob", -2), ("ann", 4), ("cy", 1), ("ann", 0)] {
            replica.call("book", &json!([account, amount])).unwrap().unwrap();
        }
        let edges = compile(&Language::TypeScript.component("edges")).unwrap();
        let refusal = replica.upgrade(&edges, "x").unwrap_err();
        assert!(refusal.contains("no argument, but x"), "{refusal}");
        replica.upgrade(&edges, "").unwrap();
        let accounts = |sign| replica.query_as(&Caller::default(), "accounts", &json!([sign])).unwrap().unwrap();
        assert_eq!([1, -1].map(accounts), [json!(["ann 700 EUR 3", "cy 100 EUR 1"]), json!(["bob -200 EUR 1"])]);
        assert!(edges.has_migration() && !compile(&Language::TypeScript.component("ledger")).unwrap().has_migration());
    });
}

#[test]
fn a_script_that_cannot_load_is_refused_with_the_reason() {
    let with = |more: &str| with_script(QUICKJS, &(script("ledger") + more));
    let refused = [
        (QUICKJS.to_vec(), "an interpreter without one"),
        (with_script(&Language::Rust.component("ledger"), ""), "does not export zraft:script/interpreter"),
        (with_script(QUICKJS, "let let"), "its script cannot be loaded: SyntaxError"),
        (with("throw new Error('two\\nlines')"), "its script cannot be loaded: Error: two lines"),
        (with("for (;;);"), "its top level needs more than 10000000000 units of fuel"),
        (with("crypto.randomUUID()"), "only in a call, not while the service is loading"),
        (with("globalThis.kept = new Uint8Array(70 << 20)"), "more than 64 MiB of memory"),
        (with("__zraft.handlers.functions = () => '[]'"), "its functions cannot be read"),
        (with("__zraft.handlers.describe = () => '{}'"), "does not say who may call"),
    ];
    for (component, expected) in refused {
        let reason = compile(&component).unwrap_err().to_string();
        assert!(reason.contains(expected), "{reason}");
    }
}

/// At which depth the native stack overflows depends on the CPU, so replicas could disagree. Only the parser of
/// expressions in `eval` can get there, because it keeps too little on the stack that QuickJS measures.
#[test]
fn recursion_ends_before_the_native_stack_does() {
    let recursions = [
        "JSON.parse('['.repeat(n) + ']'.repeat(n))",
        "JSON.parse('{\"a\":'.repeat(n))",
        "JSON.stringify(nested((inner) => [inner]))",
        "nested((inner) => [inner]).flat(Infinity)",
        "Object.getPrototypeOf(nested((inner) => new Proxy(inner, {})))",
        "nested((inner) => inner.bind())()",
        "const o = {}; Object.setPrototypeOf(o, new Proxy(o, {})); 'x' in o",
        "new RegExp('(?:'.repeat(n))",
        "eval('{'.repeat(n))",
        "const o = { get a() { return this.a } }; o.a",
    ];
    let nested =
        "const n = 2e5, nested = (wrap) => { let it = () => {}; for (let i = n; i--; ) it = wrap(it); return it };";
    on_guest_thread(move || {
        for recursion in recursions {
            let reason = failure_of(&format!("{nested} {recursion}"));
            let is_overflow = reason.starts_with("trap: ") && reason.contains("stack");
            let is_at_limit = reason.starts_with("out of ") || reason.contains("(out of fuel)");
            assert!(is_overflow || is_at_limit, "{recursion}: {reason}");
        }
    });
}

#[test]
fn scripts_share_the_compiled_engine_for_as_long_as_one_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let wasm = Wasm::in_process(dir.path()).unwrap();
    let [ledger, seats] = ["ledger", "seats"].map(|name| Language::TypeScript.component(name));
    let files = |extension: &str| {
        let paths = dir.path().read_dir().unwrap().map(|file| file.unwrap().path());
        paths.filter(|path| path.extension().unwrap() == extension).count()
    };
    // Tools append custom sections, such as for a signature.
    let seats = [&seats[..], b"\0\x02\x01x"].concat();
    [&ledger, &seats].into_iter().for_each(|service| drop(wasm.compile_component(service).unwrap()));
    assert_eq!((files("cwasm"), files("link")), (1, 2));
    wasm.forget_all_but(&BTreeSet::from([Digest::of(&seats)])).unwrap();
    assert_eq!((files("cwasm"), files("link")), (1, 1));
    wasm.forget_all_but(&BTreeSet::new()).unwrap();
    assert_eq!((files("cwasm"), files("link")), (0, 0));
}

//! Tests of the optional `timers` interface.

use super::*;
use crate::wasm::ComponentError;

/// A timer that fires once, a minute after the epoch, and changes the key "m".
const FUNCTIONS: &str = r#"
    (global $deadline (mut i64) (i64.const 60000))
    (func (export "next-timer") (result i32)
      (i32.store8 (i32.const 2048) (i64.ne (global.get $deadline) (i64.const 0)))
      (i64.store (i32.const 2056) (global.get $deadline))
      (i32.const 2048))
    (func (export "due") (param i64 i64) (result i32)
      (global.set $deadline (i64.const 0))
      (i32.store (i32.const 2064) (i32.const 2072))
      (i32.store (i32.const 2068) (i32.const 1))
      (i32.store (i32.const 2072) (i32.const 64))
      (i32.store (i32.const 2076) (i32.const 1))
      (i32.const 2064))"#;

/// The minimal backend with this interface.
fn with_timers(due: &str, exports: &str) -> Vec<u8> {
    let lifted = format!(
        r#"(func $next-timer (result (option u64)) (canon lift (core func $i "next-timer") (memory $memory)))
        (func $due {due} (result (list (list u8))) (canon lift (core func $i "due") (memory $memory)))
        (export "next-timer" (func $next-timer))
        (export "due" (func $due))
        (export "version""#
    );
    let exported = format!(
        r#"(alias export $exported "next-timer" (func $next-timer))
        (alias export $exported "due" (func $due))
        (instance $timers {exports})
        (export "zraft:backend/timers@0.1.0" (instance $timers))
        (export "zraft:backend/machine"#
    );
    let minimal = include_str!("../../../tests/components/minimal.wat");
    let text = minimal.replace("(;functions;)", FUNCTIONS).replacen(
        "(export \"version\" (func $version))",
        &format!("{lifted} (func $version))"),
        1,
    );
    wat::parse_str(text.replace("(export \"zraft:backend/machine", &exported)).unwrap()
}

const TIMES: &str = r#"(param "index" u64) (param "time-ms" u64)"#;
const BOTH: &str = r#"(export "next" (func $next-timer)) (export "due" (func $due))"#;

#[test]
fn a_backend_with_timers_says_when_something_is_due_and_does_it() {
    let backend = WASM.compile(&with_timers(TIMES, BOTH)).unwrap();
    let mut instance = backend.factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
    assert_eq!(instance.next_deadline_ms(), Some(60_000));
    instance.apply(&[command(1, "a")]).unwrap();
    assert_eq!(instance.next_deadline_ms(), Some(60_000));
    assert_eq!(instance.advance_time(at(2)).unwrap(), ["m"]);
    assert_eq!(instance.next_deadline_ms(), None);

    let restored = restore(&backend, "minimal 1", Vec::new()).unwrap();
    assert_eq!(restored.next_deadline_ms(), Some(60_000), "it is asked after a restore");
    assert_eq!(kv().next_deadline_ms(), None, "others have no timers");
}

#[test]
fn timers_that_do_not_fit_the_contract_are_refused() {
    let refused = |due: &str, exports: &str| WASM.compile(&with_timers(due, exports)).expect_err("it does not fit");
    let wrong = refused(r#"(param "index" u64) (param "time-ms" s64)"#, BOTH);
    assert!(matches!(&wrong, ComponentError::WrongType(what) if what.contains("timers@0.1.0 due")), "{wrong}");
    let missing = refused(TIMES, r#"(export "next" (func $next-timer))"#);
    assert!(missing.to_string().contains("does not export zraft:backend/timers@0.1.0 due"), "{missing}");
}

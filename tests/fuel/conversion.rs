//! What a core module can notice of its conversion to a component, which each node does by itself: when its functions
//! are called, and how the WASI adapter gets memory. Addresses can reach a reply, for example by the order of a map.

use serde_json::json;

use crate::replica::on_guest_thread;
use crate::{core_module, metered_call, with_service};

const WIT: &str = "
    package test:conversion;
    interface api { run: func() -> list<tuple<string, u32>>; }
    world conversion { export api; }";

/// Takes notes, which `run` returns. Each but the allocator's has the memory's size in pages.
const OBSERVER: &str = r#"
    (data (i32.const 100) "start") (data (i32.const 110) "initialize") (data (i32.const 120) "run")
    (data (i32.const 130) "end") (data (i32.const 140) "align") (data (i32.const 150) "bytes")
    (global $notes (mut i32) (i32.const 0))
    (func $note (param $name i32) (param $length i32) (param $value i32)
        (local $at i32)
        (local.set $at (i32.mul (global.get $notes) (i32.const 12)))
        (i32.store offset=1000 (local.get $at) (local.get $name))
        (i32.store offset=1004 (local.get $at) (local.get $length))
        (i32.store offset=1008 (local.get $at) (local.get $value))
        (global.set $notes (i32.add (global.get $notes) (i32.const 1))))

    (func $start (call $note (i32.const 100) (i32.const 5) (memory.size)))
    (start $start)
    (func (export "_initialize") (call $note (i32.const 110) (i32.const 10) (memory.size)))
    (func (export "test:conversion/api#run") (result i32)
        (call $note (i32.const 120) (i32.const 3) (memory.size))
        (drop (call $random (i32.const 16) (i32.const 8)))
        (call $note (i32.const 130) (i32.const 3) (memory.size))
        (i32.store (i32.const 0) (i32.const 1000))
        (i32.store (i32.const 4) (global.get $notes))
        (i32.const 0))

    (func $allocate (param i32 i32) (param $align i32) (param $bytes i32) (result i32)
        (call $note (i32.const 140) (i32.const 5) (local.get $align))
        (call $note (i32.const 150) (i32.const 5) (local.get $bytes))
        (i32.shl (memory.grow (i32.const 1)) (i32.const 16)))"#;

const WITH_WASI: &str = r#"(import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))"#;
const WITHOUT_WASI: &str = "(func $random (param i32 i32) (result i32) (i32.const 0))";

#[test]
fn a_module_without_wasi_keeps_its_memory_to_itself() {
    let fields = format!(r#"{WITHOUT_WASI} (export "cabi_realloc" (func $allocate))"#);
    assert_notes(&fields, &[("start", 1), ("initialize", 1), ("run", 1), ("end", 1)]);
}

#[test]
fn the_adapter_uses_a_modules_allocator_at_its_first_call() {
    let page = [("align", 8), ("bytes", 65536)];
    let expected = [&[("start", 1), ("initialize", 1), ("run", 1)][..], &page, &page, &[("end", 3)]].concat();
    for name in ["cabi_realloc", "canonical_abi_realloc"] {
        assert_notes(&format!(r#"{WITH_WASI} (export "{name}" (func $allocate))"#), &expected);
    }
}

#[test]
fn the_adapter_grows_the_memory_of_a_module_without_an_allocator() {
    assert_notes(WITH_WASI, &[("start", 1), ("initialize", 2), ("run", 2), ("end", 3)]);
}

fn assert_notes(fields: &str, expected: &[(&str, u32)]) {
    let module = core_module(WIT, &format!("{fields} {OBSERVER}"));
    let expected = json!(expected);
    on_guest_thread(move || {
        let notes = with_service(&module, |replica| metered_call(replica, "run", &json!([])).1);
        assert_eq!(notes, Ok(Ok(expected)));
    });
}

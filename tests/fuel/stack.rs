//! How deep guests can recurse. Replays get no extra stack, so larger frames could overflow it in an entry that once
//! succeeded. Frames differ between CPU architectures, but not between builds of the host.

use serde_json::json;

use crate::replica::on_guest_thread;
use crate::{core_module, metered_call, with_service};

const WIT: &str = "
    package test:stack;
    interface api { run: func(depth: u32); }
    world stack { export api; }";

/// The share of its former depth that a function must reach.
const MIN_PERCENT: u32 = 95;

/// The argument of the recursive call.
const REST: &str = "(i32.sub (local.get $n) (i32.const 1))";

#[test]
fn a_function_that_keeps_nothing() {
    assert_reaches(349_521, "", &format!("(call $recurse {REST})"), "");
}

#[test]
fn a_function_that_keeps_integers() {
    assert_reaches(95_323, &each("(local $v# i64)"), &keeping("i64"), "");
}

#[test]
fn a_function_that_keeps_vectors() {
    assert_reaches(55_186, &each("(local $v# v128)"), &keeping("v128"), "");
}

#[test]
fn an_indirect_call_with_arguments_on_the_stack() {
    let arguments = each("(i64.add (local.get $v#) (i64.const 1))");
    let call = format!("(call_indirect (param i32) {} {REST} {arguments} (i32.const 0))", each("(param i64)"));
    assert_reaches(52_427, &each("(param $v# i64)"), &call, &each("(i64.const 0)"));
}

/// Repeats a piece of code for more values than fit into registers. `#` stands for their numbers.
fn each(code: &str) -> String {
    (0..16).map(|number| code.replace('#', &number.to_string())).collect()
}

/// A recursive call, across which the frame must keep values of this type.
fn keeping(ty: &str) -> String {
    let loads = each(&format!("(local.set $v# ({ty}.load (i32.const #00)))"));
    let stores = each(&format!("({ty}.store (i32.const #00) (local.get $v#))"));
    format!("{loads} (call $recurse {REST}) {stores}")
}

/// Runs a function that takes `step` unless its first parameter is zero. `arguments` are for its further parameters.
fn assert_reaches(former_depth: u32, declarations: &str, step: &str, arguments: &str) {
    let fields = format!(
        r#"(table funcref (elem $recurse))
        (func $recurse (param $n i32) {declarations} (if (local.get $n) (then {step})))
        (func (export "test:stack/api#run") (param $n i32) (call $recurse (local.get $n) {arguments}))"#
    );
    let module = core_module(WIT, &fields);
    let depth = former_depth * MIN_PERCENT / 100;

    on_guest_thread(move || {
        let outcome = with_service(&module, |replica| metered_call(replica, "run", &json!([depth])).1);
        assert!(outcome.is_ok(), "at a depth of {depth}: {outcome:?}");
    });
}

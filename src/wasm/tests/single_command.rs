//! Tests of the optional `single-command` interface.

use std::sync::Arc;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::wasm::{ComponentError, Meter};

const TRANSFERS: &[u8] = include_bytes!("../../../tests/components/transfers.wasm");

/// It refuses each command, with the command's own data as the reason.
const FUNCTION: &str = r#"
    (func (export "single") (param i64 i64 i32 i64) (param $data i32) (param $length i32) (result i32)
      (i32.store8 (i32.const 2048) (i32.const 1))
      (i32.store (i32.const 2052) (local.get $data))
      (i32.store (i32.const 2056) (local.get $length))
      (i32.const 2048))"#;

/// The minimal backend with this interface, whose function has the given name and result.
fn with_single_command(name: &str, result: &str) -> Vec<u8> {
    let lifted = format!(
        r#"(func $single (param "command" $command) (result {result})
          (canon lift (core func $i "single") (memory $memory) (realloc $realloc)))
        (export "single" (func $single))
        (export "version" (func $version))"#
    );
    let exported = format!(
        r#"(export $machine-export "zraft:backend/machine@0.1.0" (instance $exported))
        (instance $single (export "{name}" (func $machine-export "single")))
        (export "zraft:backend/single-command@0.1.0" (instance $single))"#
    );
    let text = include_str!("../../../tests/components/minimal.wat")
        .replace("(;functions;)", FUNCTION)
        .replace(r#"(export "version" (func $version))"#, &lifted)
        .replace(r#"(export "zraft:backend/machine@0.1.0" (instance $exported))"#, &exported);
    wat::parse_str(text).unwrap()
}

#[test]
fn commands_go_to_the_interface_once_all_peers_know_it() {
    let backend = WASM.compile(&with_single_command("apply", "$outcome")).unwrap();
    let mut instance = backend.factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
    instance.set_level(FeatureLevel(9));
    assert_ne!(instance.apply(&[command(1, "early")]).unwrap()[0].reply, Err("early".to_owned()));

    instance.set_level(FeatureLevel::SINGLE_COMMANDS);
    let outcomes = instance.apply(&[command(2, "first"), command(3, "second")]).unwrap();
    let replies = Vec::from_iter(outcomes.into_iter().map(|outcome| outcome.reply));
    assert_eq!(replies, [Err("first".to_owned()), Err("second".to_owned())]);
}

#[test]
fn an_interface_that_does_not_fit_the_contract_is_refused() {
    let wrong = WASM.compile(&with_single_command("apply", "$answer")).unwrap_err();
    assert!(matches!(&wrong, ComponentError::WrongType(what) if what.contains("single-command")), "{wrong}");
    let missing = WASM.compile(&with_single_command("run", "$outcome")).unwrap_err();
    assert!(missing.to_string().contains("does not export zraft:backend/single-command@0.1.0 apply"), "{missing}");
}

/// Under another name, the interface is ignored, as it is by nodes of version 0.5.0.
#[test]
fn a_backend_of_the_sdk_answers_the_same_without_the_interface_but_needs_more_fuel() {
    let (name, other_name) = (b"/single-command@", b"/unknown-export@");
    let mut renamed = TRANSFERS.to_vec();
    for start in (0..TRANSFERS.len()).filter(|start| TRANSFERS[*start..].starts_with(name)) {
        renamed[start..][..name.len()].copy_from_slice(other_name);
    }

    let transfer = r#"{"transfer":{"from":0,"to":1,"amount":7}}"#;
    let commands = [
        command(1, r#"{"fill":{"accounts":2,"note_bytes":0}}"#),
        command(2, transfer),
        command(3, "malformed"),
        BackendCommand { session: Some(1), ..command(4, transfer) },
    ];
    let [(single, single_fuel), (listed, listed_fuel)] = [TRANSFERS, &renamed].map(|bytes| {
        let meter = Arc::new(Meter::default());
        let factory = WASM.compile(bytes).unwrap().factory(CLUSTER, SMALL).metered(Arc::clone(&meter));
        let mut instance = factory.init(at(0), b"").unwrap();
        instance.set_level(FeatureLevel::SINGLE_COMMANDS);
        (instance.apply(&commands).unwrap(), meter.apply_fuel())
    });

    assert_eq!(Vec::from_iter(single.iter().map(|outcome| outcome.reply.is_ok())), [true, true, false, false]);
    assert_eq!(single, listed);
    assert!(single_fuel < listed_fuel, "{single_fuel} against {listed_fuel}");
}

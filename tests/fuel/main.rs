//! Pins the exact fuel that guests use, their depth of recursion, and the conversion of core modules.
//!
//! Up to feature level 8, fuel decides whether a service's call succeeds, and how many timers an entry runs. An engine
//! that counts differently replays old logs to another state. So **never change a figure here**: each is that of
//! zraft 0.4.0, with wasmtime 48.0.8. The files in `0.4.0` are from that release, and are never rebuilt.
//!
//! On other systems than Linux, wasmtime copies an instance's first memory, and charges for that.
#![cfg(target_os = "linux")]

mod conversion;
mod instructions;
mod released;
#[expect(dead_code, reason = "the tests of the SDKs use the rest")]
#[path = "../sdks/replica.rs"]
mod replica;
#[cfg(target_arch = "x86_64")]
mod stack;

use serde_json::Value;
use wit_component::{StringEncoding, embed_component_metadata};
use wit_parser::Resolve;
use zraft::feature_level::FeatureLevel;

use replica::{Outcome, Replica, compile};

/// The newest level of 0.4.0.
const LEVEL: FeatureLevel = FeatureLevel(8);

/// Assembles a core module with these fields and one page of memory, for the only world in `wit`.
fn core_module(wit: &str, fields: &str) -> Vec<u8> {
    let mut module = wat::parse_str(format!(r#"(module {fields} (memory (export "memory") 1))"#)).unwrap();

    let mut resolve = Resolve::new();
    let package = resolve.push_source("test.wit", wit).unwrap();
    let world = resolve.select_world(&[package], None).unwrap();
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8).unwrap();
    module
}

/// Runs a scenario with instances that are rolled back and with fresh ones, which must give the same result.
fn with_service<T: PartialEq + std::fmt::Debug>(component: &[u8], scenario: impl Fn(&mut Replica) -> T) -> T {
    let service = compile(component).unwrap();
    let rolled_back = scenario(&mut Replica::at_level(&service, LEVEL));
    let fresh = scenario(&mut Replica::at_level(&service.without_rollback(), LEVEL));
    assert_eq!(rolled_back, fresh);
    fresh
}

/// Runs a command. Its fuel includes the start of the instance.
fn metered_call(replica: &mut Replica, function: &str, arguments: &Value) -> (u64, Outcome) {
    let before = replica.meter.total_fuel();
    let outcome = replica.call(function, arguments);
    (replica.meter.total_fuel() - before, outcome)
}

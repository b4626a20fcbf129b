//! Tests that WASI shows a component the current entry, and nothing about the host.

use std::sync::Arc;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::wasm::{Inspection, Meter};

fn replies(backend: &mut dyn Backend, commands: &[BackendCommand]) -> Vec<String> {
    let text = |outcome: BackendOutcome| String::from_utf8(outcome.reply.unwrap().to_vec()).unwrap();
    backend.apply(commands).unwrap().into_iter().map(text).collect()
}

#[test]
fn hash_maps_clocks_and_output_work_and_are_the_same_on_every_replica() {
    let commands: Vec<BackendCommand> = (1..=3).map(|index| command(index, "look")).collect();
    let batched = replies(&mut *hostile(), &commands);
    let mut one_by_one = hostile();
    one_by_one.query(at(0), b"look").unwrap();
    let single: Vec<String> =
        commands.iter().flat_map(|command| replies(&mut *one_by_one, std::slice::from_ref(command))).collect();
    assert_eq!(batched[0].split_once(']').map(|(_, rest)| rest), single[0].split_once(']').map(|(_, rest)| rest));
    assert_eq!(batched.len(), single.len());
    assert!(batched[0].contains(&format!(" {} ", at(1).time_ms)), "{}", batched[0]);
    assert!(batched[2].contains(&format!(" {} ", at(3).time_ms)), "{}", batched[2]);
    assert!(batched[0].ends_with(" 0 0"), "arguments or variables in {}", batched[0]);
}

#[test]
fn a_restarted_replica_sees_the_same_as_the_others() {
    let commands: Vec<BackendCommand> = (1..=3).map(|index| command(index, "look")).collect();
    assert_eq!(replies(&mut *hostile(), &commands), replies(&mut *hostile(), &commands));
    let other = HOSTILE_BACKEND.factory(ClusterId(8), SMALL).init(at(0), b"");
    assert_ne!(replies(&mut *hostile(), &commands), replies(&mut *other.unwrap(), &commands));
}

#[test]
fn there_are_no_files() {
    assert_eq!(replies(&mut *hostile(), &[command(1, "file")]), ["false"]);
}

#[test]
fn excessive_output_is_harmless() {
    let roomy = Budgets { apply_fuel: 1_000_000_000, ..SMALL };
    let mut backend = HOSTILE_BACKEND.factory(CLUSTER, roomy).init(at(0), b"").unwrap();
    assert_eq!(replies(&mut *backend, &[command(1, "babble")]), ["babbled"]);
}

#[test]
fn calls_of_wasi_cost_fuel_once_all_replicas_charge_it() {
    let babble = |level, apply_fuel| {
        let (meter, budgets) = (Arc::new(Meter::default()), Budgets { apply_fuel, ..SMALL });
        let factory = HOSTILE_BACKEND.factory(CLUSTER, budgets).metered(Arc::clone(&meter));
        let mut backend = factory.init(at(0), b"").unwrap();
        backend.set_level(level);
        backend.apply(&[command(1, "babble")]).map(|_| meter.take().apply_fuel)
    };
    let free = babble(FeatureLevel::REQUEST_IDS, 1_000_000_000).unwrap();
    let charged = babble(FeatureLevel::WASI_FUEL, 1_000_000_000).unwrap();
    assert!(charged > free + 50_000_000, "5 MB of output cost {free} and {charged}");
    assert_eq!(babble(FeatureLevel::REQUEST_IDS, free + 1_000), Ok(free));
    let failed = babble(FeatureLevel::WASI_FUEL, free + 1_000);
    assert!(matches!(failed, Err(Fault::Guest { kind: GuestFault::OutOfFuel, .. })), "{failed:?}");
}

#[test]
fn only_functions_of_clocks_vary_by_entry() {
    let varies = |items: &str| {
        let text = format!(r#"(component (import "wasi:clocks/wall-clock@0.2.6" (instance {items})))"#);
        let inspection = Inspection::of(&wat::parse_str(text).unwrap(), b"", SMALL).unwrap();
        inspection.compiled.unwrap().imports[0].varies_by_entry
    };
    let datetime = r#"(type $datetime (record (field "seconds" u64) (field "nanoseconds" u32)))
        (export "datetime" (type $exported (eq $datetime)))"#;
    assert!(!varies(datetime));
    assert!(varies(&format!(r#"{datetime} (export "now" (func (result $exported)))"#)));
}

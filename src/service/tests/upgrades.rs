//! Snapshots, upgrades, and calls that fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{
    TestBase, apply, at, factory, new_service, next_base, origin, query, restore, snapshot, state_of, text, upgrade,
    with_state,
};
use crate::interface::{Call, Value};
use crate::machine::{BackendCommand, Fault, Moment, Origin, StartError};
use crate::service::Service;
use crate::service::testing::Seats;
use crate::service::{INTERFACE_CHANGED, State};

fn with_events() -> Service {
    let mut service = new_service();
    for (index, event) in ["a", "b", "c"].into_iter().enumerate() {
        apply(&mut service, at(index as u64 + 1, 1), "set-capacity", &[text(event), Value::U32(5)]).reply.unwrap();
    }
    service
}

fn free(service: &mut Service) -> Vec<Option<Value>> {
    ["a", "b", "c"].into_iter().map(|event| query(service, "free", &[text(event)])).collect()
}

fn refusal(started: Result<Service, StartError>) -> String {
    match started.err().unwrap() {
        StartError::Refused(reason) => reason,
        other => panic!("{other}"),
    }
}

#[test]
fn an_upgrade_takes_the_state_over_and_migrates_it() {
    let mut old = with_events();
    let mut new = upgrade(&old, at(9, 9), "").unwrap();
    assert_eq!(free(&mut new), [Some(Value::U32(6)), Some(Value::U32(6)), Some(Value::U32(6))]);

    let failed = upgrade(&old, at(9, 9), "b");
    assert_eq!(refusal(failed), "b cannot be migrated");
    let mut read_out = restore(snapshot(&mut old, 10), Some("")).unwrap();
    assert_eq!(snapshot(&mut read_out, 100), snapshot(&mut new, 100));
    assert_eq!(free(&mut old), [Some(Value::U32(5)), Some(Value::U32(5)), Some(Value::U32(5))]);
}

#[test]
fn a_large_migration_keeps_its_changes_on_disk() {
    let mut old = new_service();
    for number in 0..500 {
        apply(&mut old, at(1, 1), "set-capacity", &[text(&format!("{number:0>100}")), Value::U32(5)]).reply.unwrap();
    }
    let mut before = state_of(&old);
    before.freeze();
    let base = Arc::new(TestBase(next_base(&BTreeMap::new(), &before)));
    let mut new = upgrade(&with_state(State::of_base(base).unwrap()), at(9, 9), "").unwrap();
    assert!(state_of(&new).memory_bytes() < before.memory_bytes() / 10);
    for number in 0..500 {
        assert_eq!(query(&mut new, "free", &[text(&format!("{number:0>100}"))]), Some(Value::U32(6)));
    }
}

#[test]
fn the_state_of_another_kind_of_component_is_refused() {
    let origin = Origin { version: "kv 1".to_owned(), ..origin(Some("")) };
    let started = factory().restore(at(9, 9), &origin, &mut || Ok(None));
    assert!(refusal(started).contains("\"kv 1\""));
}

#[test]
fn damaged_snapshots_are_refused() {
    let mut service = with_events();
    apply(&mut service, at(8, 8), "hold", &[text("a"), Value::U32(2)]).reply.unwrap();
    let whole: Vec<u8> = snapshot(&mut service, 1_000).concat();
    let open = |bytes: &[u8]| restore(vec![Bytes::copy_from_slice(bytes)], None).err();
    assert_eq!(open(&whole), None);
    assert!((0..whole.len()).all(|length| matches!(open(&whole[..length]), Some(StartError::Source(_)))));
    assert!(matches!(open(&[&whole[..], &[0]].concat()), Some(StartError::Source(_))));
    // Corrupt each byte in turn. Some corruptions yield valid data, but none may panic.
    for position in 0..whole.len() {
        for flipped in [1, 0x80] {
            let mut bytes = whole.clone();
            bytes[position] ^= flipped;
            if let Some(error) = open(&bytes) {
                assert!(matches!(error, StartError::Source(_)), "{error}");
            }
        }
    }
}

#[test]
fn invalid_calls_are_refused() {
    let mut service = new_service();
    let good = Call::decode(&Seats::default().call("free", &[text("a")])).unwrap();
    let mut refusal = |data: Bytes| {
        let answer = service.query(Moment::default(), &data).unwrap().reply;
        let command = BackendCommand { at: at(1, 1), session: None, caller: None, data };
        let outcome = service.apply(&[command]).unwrap().remove(0);
        assert_eq!((&outcome.reply, outcome.changed.len()), (&answer, 0));
        answer.unwrap_err()
    };
    assert!(refusal(Bytes::from_static(b"what")).starts_with("this is no call of a function"));
    assert!(refusal(Call { window: 2, ..good.clone() }.encode()).contains("cannot share an instance"));
    assert!(refusal(Call { function: "x".to_owned(), ..good.clone() }.encode()).contains("no function \"x\""));
    assert!(refusal(Call { function: "x".repeat(300), ..good.clone() }.encode()).contains("256"));
    assert_eq!(refusal(Call { digest: 1, ..good.clone() }.encode()), INTERFACE_CHANGED);
    assert!(refusal(Call { arguments: Bytes::new(), ..good }.encode()).starts_with("the arguments of \"free\""));
}

#[test]
fn a_failed_call_writes_nothing() {
    let mut service = new_service();
    let empty = snapshot(&mut service, 100);
    for (how, is_refusal) in [("error", false), ("trap", true), ("refused", true)] {
        let outcome = apply(&mut service, at(1, 1), "fail", &[text(how)]);
        assert_eq!((outcome.reply.is_err(), outcome.changed.len()), (is_refusal, 0), "{how}");
    }
    for how in ["overflow", "node"] {
        let died = service.apply(&[super::command(at(1, 1), "fail", &[text(how)])]).unwrap_err();
        assert_eq!(matches!(died, Fault::Host(_)), how == "node");
    }
    assert_eq!(snapshot(&mut service, 100), empty);
    assert_eq!(apply(&mut service, at(1, 1), "fail", &[text("not")]).changed[..2], ["\u{1}failed", "\u{2}"]);
}

#[test]
fn a_view_is_unaffected_by_later_writes() {
    let mut service = with_events();
    let view = service.view();
    apply(&mut service, at(8, 8), "set-capacity", &[text("a"), Value::U32(9)]).reply.unwrap();
    let request = Seats::default().call("free", &[text("a")]);
    let answer = view.query(at(8, 8), &Default::default(), &request).unwrap();
    assert_eq!(Seats::default().result("free", &answer.reply.unwrap()), Some(Value::U32(5)));
    assert!(answer.reads.contains(&Bytes::from_static(b"\x01capacity/a")));
    assert_eq!(free(&mut service)[0], Some(Value::U32(9)));
}

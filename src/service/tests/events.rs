//! Timers, expired keys and ended sessions.

use super::{apply, at, command, new_service, query, ruled, text};
use crate::interface::Value;
use crate::machine::{Key, ReadSet};
use crate::service::DIGEST;
use crate::service::Service;
use crate::service::limits::EARLY_TIMERS_PER_ENTRY;
use crate::service::testing::HOLD_MS;

fn fail_later(service: &mut Service, index: u64, how: &str, at_ms: u64) {
    apply(service, at(index, 1), "fail-later", &[text(how), Value::U64(at_ms)]).reply.unwrap();
}

fn last_failure(service: &mut Service) -> Option<Vec<u8>> {
    let state = super::state_of(service);
    state.get(b"\x01failed").unwrap().map(Vec::from)
}

#[test]
fn a_hold_expires_without_any_write() {
    let mut service = new_service();
    apply(&mut service, at(1, 1_000), "set-capacity", &[text("show"), Value::U32(5)]).reply.unwrap();
    assert_eq!(service.next_deadline_ms(), None);
    apply(&mut service, at(2, 1_000), "hold", &[text("show"), Value::U32(2)]).reply.unwrap();
    assert_eq!(query(&mut service, "free", &[text("show")]), Some(Value::U32(3)));
    assert_eq!(service.next_deadline_ms(), Some(1_000 + HOLD_MS));
    assert_eq!(service.advance_time(at(3, 1_000 + HOLD_MS - 1)).unwrap(), [] as [Key; 0]);

    let changed = service.advance_time(at(4, 1_000 + HOLD_MS)).unwrap();
    let (digest, keys) = changed.split_last().unwrap();
    assert_eq!(keys, ["\u{1}held/show", "\u{1}hold/2", "\u{2}"]);
    assert!(digest[0] == DIGEST && digest.len() == 17 && keys.last().unwrap() == &ReadSet::ANY_CHANGE);
    assert_eq!(query(&mut service, "free", &[text("show")]), Some(Value::U32(5)));
    assert_eq!(service.next_deadline_ms(), None);
}

#[test]
fn a_call_never_sees_an_expired_key() {
    let mut service = new_service();
    apply(&mut service, at(1, 0), "set-capacity", &[text("show"), Value::U32(5)]).reply.unwrap();
    apply(&mut service, at(2, 0), "hold", &[text("show"), Value::U32(2)]).reply.unwrap();
    let late = apply(&mut service, at(3, HOLD_MS), "confirm", &[Value::U64(2)]);
    assert_eq!(late.changed[..2], ["\u{1}hold/2", "\u{2}"], "the call itself was refused");
    service.advance_time(at(4, HOLD_MS)).unwrap();
    assert_eq!(query(&mut service, "free", &[text("show")]), Some(Value::U32(5)));
}

#[test]
fn timers_run_in_order_a_bounded_number_at_each_entry() {
    let mut service = new_service();
    for number in 0..u64::from(EARLY_TIMERS_PER_ENTRY) + 5 {
        // The later ones are set first.
        fail_later(&mut service, number + 1, &format!("not {number:03}"), 2_000 - number);
    }
    service.advance_time(at(500, 2_000)).unwrap();
    assert_eq!(last_failure(&mut service).unwrap(), b"not 005");
    assert_eq!(service.next_deadline_ms(), Some(1_996), "the rest is due");
    service.advance_time(at(501, 2_000)).unwrap();
    assert_eq!(last_failure(&mut service).unwrap(), b"not 000");
    assert_eq!(service.next_deadline_ms(), None);
}

#[test]
fn a_timer_that_is_set_again_runs_at_the_new_time_alone() {
    let mut service = new_service();
    fail_later(&mut service, 1, "not yet", 10);
    fail_later(&mut service, 2, "not yet", 20);
    assert_eq!(service.next_deadline_ms(), Some(20));
    service.advance_time(at(3, 20)).unwrap();
    assert_eq!(service.next_deadline_ms(), None);
}

#[test]
fn below_level_6_a_timer_that_fails_is_dropped_and_writes_nothing() {
    let mut service = new_service();
    fail_later(&mut service, 1, "trap", 10);
    fail_later(&mut service, 2, "refused", 11);
    service.advance_time(at(3, 20)).unwrap();
    assert_eq!((last_failure(&mut service), service.next_deadline_ms()), (None, None));
}

/// Twelve timers are due, and the third one faults.
#[test]
fn below_level_6_only_the_timer_that_kills_the_service_is_lost() {
    let mut service = new_service();
    for number in 0..12 {
        fail_later(&mut service, number + 1, &format!("not {number:02}"), 10 + number);
    }
    fail_later(&mut service, 13, "overflow", 11);
    let mut deaths = 0;
    let mut entries = 0;
    while service.next_deadline_ms().is_some() {
        entries += 1;
        let now = at(20 + entries, 100);
        if let Err(fault) = service.advance_time(now) {
            deaths += 1;
            assert!(
                !service.skip_due(now, None, &ruled(fault)).unwrap().is_empty(),
                "something has changed, so the deadline is not postponed"
            );
        }
    }
    assert_eq!(deaths, 2);
    assert_eq!(last_failure(&mut service).unwrap(), b"not 11", "the others have run");
}

#[test]
fn ending_a_session_deletes_its_keys_and_notifies_the_service() {
    let mut service = new_service();
    let present = |index, session, name: &str| {
        let session = Some(session);
        super::BackendCommand { session, ..command(at(index, 1), "present", &[text(name)]) }
    };
    service.open_session(1).unwrap();
    service.open_session(2).unwrap();
    let commands = [present(3, 1, "ann"), present(4, 2, "bob"), present(5, 1, "eve"), present(6, 7, "nobody")];
    let outcomes = service.apply(&commands).unwrap();
    assert!(outcomes[3].reply.as_ref().unwrap_err().contains("session 7"));
    let names = |names: &[&str]| Some(Value::List(names.iter().map(|name| text(name)).collect()));
    assert_eq!(query(&mut service, "here", &[]), names(&["ann", "bob", "eve"]));

    let changed = service.expire_session(at(7, 1), 1).unwrap();
    assert_eq!(changed[..4], ["\u{1}last-ended", "\u{1}present/ann", "\u{1}present/eve", "\u{2}"]);
    assert_eq!(query(&mut service, "here", &[]), names(&["bob"]));
    assert_eq!(super::state_of(&service).get(b"\x01last-ended").unwrap().unwrap(), "1 took 2");
}

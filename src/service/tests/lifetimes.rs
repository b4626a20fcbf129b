//! Keys with a lifetime, and which calls can change it.

use bytes::Bytes;

use super::at;
use crate::feature_level::FeatureLevel;
use crate::machine::Key;
use crate::service::call::overlay::Overlay;
use crate::service::limits::{EXTRA_ENTRY_FUEL, MAX_EXPIRED_KEYS, SCAN_AFTER_DELETE_FUEL, SCAN_FUEL};
use crate::service::{CallContext, KeyRange, Lifetime, Order, State, StoreError, Transaction};

const ANN: u64 = 1;
const BOB: u64 = 2;
const VALUE: Bytes = Bytes::from_static(b"value");

fn context(time_ms: u64) -> CallContext {
    CallContext { at: at(5, time_ms), level: FeatureLevel::NEWEST, ..CallContext::default() }
}

fn command(state: &State, time_ms: u64, owner: Option<u64>) -> Box<Transaction> {
    Transaction::command(state.clone(), context(time_ms), owner, u64::MAX)
}

fn key(text: &str) -> Key {
    text.to_owned().into()
}

/// Two open sessions, and a key of each kind of lifetime.
fn state() -> State {
    let mut state = State::default();
    let mut overlay = Overlay::new(state.clone());
    [ANN, BOB].into_iter().for_each(|session| overlay.open_session(session).unwrap());
    overlay.into_writes().apply(&mut state, drop).unwrap();
    let mut call = command(&state, 0, None);
    call.put(key("permanent"), VALUE).unwrap();
    assert!(call.put_for(key("of ann"), VALUE, Lifetime::Session(ANN)).unwrap());
    assert!(call.put_for(key("until 100"), VALUE, Lifetime::Until(100)).unwrap());
    call.into_state().unwrap()
}

/// The lifetimes of these keys after a call has put them.
fn after_putting<const N: usize>(mut call: Box<Transaction>, keys: [&str; N]) -> [Option<Lifetime>; N] {
    keys.iter().for_each(|name| call.put(key(name), VALUE).unwrap());
    let mut query = Transaction::query(call.into_state().unwrap(), context(0));
    keys.map(|name| query.lifetime_of(&key(name)).unwrap())
}

fn keys(call: &mut Transaction, order: Order) -> Vec<Key> {
    call.scan(&KeyRange::default(), order, 10).unwrap().entries.into_iter().map(|(key, _)| key).collect()
}

#[test]
fn a_key_keeps_the_time_that_it_has_left_when_the_time_is_set_back() {
    let mut service = super::with_state(state());
    service.rewind(40).unwrap();
    assert_eq!(service.next_deadline_ms(), Some(60));

    let mut query = Transaction::query(super::state_of(&service), context(59));
    let lifetimes = ["until 100", "of ann"].map(|name| query.lifetime_of(&key(name)).unwrap());
    assert_eq!(lifetimes, [Some(Lifetime::Until(60)), Some(Lifetime::Session(ANN))]);
}

#[test]
fn no_read_sees_an_expired_key() {
    let mut call = command(&state(), 0, None);
    for number in 0..=MAX_EXPIRED_KEYS {
        call.put_for(key(&format!("row {number}")), VALUE, Lifetime::Until(100)).unwrap();
    }
    let state = call.into_state().unwrap();
    assert_eq!(Transaction::query(state.clone(), context(99)).get(&key("until 100")).unwrap(), Some(VALUE));
    for mut call in [Transaction::query(state.clone(), context(100)), command(&state, 100, None)] {
        assert_eq!(call.get(&key("until 100")).unwrap(), None);
        assert_eq!(call.lifetime_of(&key("until 100")).unwrap(), None);
        assert_eq!(keys(&mut call, Order::Ascending), ["of ann", "permanent"]);
        assert_eq!(keys(&mut call, Order::Descending), ["permanent", "of ann"]);
    }
    assert!(!command(&state, 100, None).set_lifetime(&key("until 100"), None).unwrap(), "it cannot be revived");
}

#[test]
fn an_ephemeral_call_owns_only_the_keys_that_it_creates() {
    let ann = Some(Lifetime::Session(ANN));
    let bob = Some(Lifetime::Session(BOB));
    let names = ["permanent", "of ann", "until 100", "new"];
    assert_eq!(after_putting(command(&state(), 0, Some(BOB)), names), [None, ann, None, bob]);
    assert_eq!(after_putting(command(&state(), 100, Some(BOB)), ["until 100"]), [bob], "it had ended");

    let mut deleting = command(&state(), 0, Some(BOB));
    deleting.delete_range(&KeyRange::default()).unwrap();
    assert_eq!(after_putting(deleting, names), [None, ann, None, bob], "deleting them first makes no difference");
}

#[test]
fn below_level_6_an_ephemeral_call_owns_all_that_it_puts() {
    let context = CallContext { level: FeatureLevel::SERVICES, ..context(0) };
    let call = Transaction::command(state(), context, Some(BOB), u64::MAX);
    assert_eq!(after_putting(call, ["permanent"]), [Some(Lifetime::Session(BOB))]);
}

#[test]
fn a_migration_keeps_lifetimes_and_a_command_ends_them() {
    let names = ["permanent", "of ann", "until 100", "new"];
    let kept = [None, Some(Lifetime::Session(ANN)), Some(Lifetime::Until(100)), None];
    assert_eq!(after_putting(command(&state(), 0, None).for_migration(), names), kept);
    assert_eq!(after_putting(command(&state(), 0, None), names), [None; 4]);
}

#[test]
fn only_the_first_scan_after_a_deletion_pays_for_it() {
    let mut call = command(&State::default(), 0, None);
    call.put(key("row"), Bytes::new()).unwrap();
    let mut call = command(&call.into_state().unwrap(), 0, None);
    call.delete(&key("row")).unwrap();
    call.take_fuel();
    for fuel in [SCAN_FUEL + SCAN_AFTER_DELETE_FUEL, SCAN_FUEL] {
        assert!(keys(&mut call, Order::Ascending).is_empty());
        assert_eq!(call.take_fuel(), fuel);
    }
}

#[test]
fn deleting_a_range_deletes_the_lifetimes_within_it_and_no_others() {
    let mut call = command(&State::default(), 0, None);
    call.put_for(key("e"), VALUE, Lifetime::Until(100)).unwrap();
    let kept = call.into_state().unwrap();
    let mut call = command(&kept, 0, None);
    for name in ["a", "d"] {
        call.put_for(key(name), VALUE, Lifetime::Until(100)).unwrap();
    }
    call.put(key("b"), VALUE).unwrap();
    let mut call = command(&call.into_state().unwrap(), 0, None);
    call.put_for(key("c"), VALUE, Lifetime::Until(100)).unwrap();
    call.delete_range(&KeyRange { start: key("a"), end: Some(key("e")) }).unwrap();
    assert_eq!(call.lifetime_of(&key("e")), Ok(Some(Lifetime::Until(100))));
    assert_eq!(call.into_state().unwrap().size_bytes(), kept.size_bytes());
}

#[test]
fn keys_that_an_operation_passes_over_cost_fuel() {
    const COUNT: u64 = 50;
    let mut call = command(&State::default(), 0, None);
    for number in 0..COUNT {
        call.put_for(key(&format!("row {number}")), Bytes::new(), Lifetime::Until(100)).unwrap();
    }
    let state = call.into_state().unwrap();
    let mut scanning = Transaction::query(state.clone(), context(100));
    assert!(keys(&mut scanning, Order::Ascending).is_empty());
    assert_eq!(scanning.take_fuel(), SCAN_FUEL + COUNT * EXTRA_ENTRY_FUEL);

    let mut deleting = command(&state, 0, None);
    deleting.delete_range(&KeyRange::default()).unwrap();
    assert!(deleting.take_fuel() >= COUNT * EXTRA_ENTRY_FUEL);

    let mut poor = command(&state, 0, None);
    poor.limit_fuel(10 * EXTRA_ENTRY_FUEL);
    assert_eq!(poor.delete_range(&KeyRange::default()), Err(StoreError::Refused("out of fuel".to_owned())));
    assert!(poor.take_fuel() < 15 * EXTRA_ENTRY_FUEL, "it does not delete the rest first");

    let mut poor = Transaction::query(state, context(100));
    poor.limit_fuel(EXTRA_ENTRY_FUEL);
    let refused = poor.scan(&KeyRange::default(), Order::Ascending, 1);
    assert_eq!(refused, Err(StoreError::Refused("out of fuel".to_owned())));
    assert_eq!(poor.take_fuel(), 2 * EXTRA_ENTRY_FUEL, "it stops at once");
}

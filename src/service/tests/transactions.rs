//! What a call can read and write, and its limits.

use bytes::Bytes;
use proptest::prelude::*;

use super::at;
use crate::feature_level::FeatureLevel;
use crate::machine::{Caller, Key};
use crate::service::call::overlay::Overlay;
use crate::service::limits::{MAX_KEY_BYTES, MAX_PAGE_BYTES, MAX_SESSION_KEYS, MAX_VALUE_BYTES};
use crate::service::{CallContext, KeyRange, Lifetime, Order, Page, State, StoreError, Transaction};

fn context() -> CallContext {
    CallContext { at: at(5, 1_000), caller: Caller::default(), ..CallContext::default() }
}

fn command(state: &State) -> Box<Transaction> {
    Transaction::command(state.clone(), context(), None, u64::MAX)
}

fn query(state: &State) -> Box<Transaction> {
    Transaction::query(state.clone(), context())
}

fn key(text: &str) -> Key {
    text.to_owned().into()
}

fn numbered(number: u32) -> Key {
    format!("key/{number:06}").into()
}

fn with_keys(count: u32) -> State {
    let mut call = command(&State::default());
    (0..count).for_each(|number| call.put(numbered(number), Bytes::from_static(b"value")).unwrap());
    call.into_state().unwrap()
}

fn reason<T: std::fmt::Debug>(result: Result<T, StoreError>) -> String {
    match result.unwrap_err() {
        StoreError::Refused(reason) => reason,
        other => panic!("{other}"),
    }
}

/// All pages of a range.
fn scan_all(call: &mut Transaction, order: Order, limit: u32) -> Vec<Key> {
    let mut keys = Vec::new();
    let mut rest = Some(KeyRange::default());
    while let Some(range) = rest {
        let page = call.scan(&range, order, limit).unwrap();
        assert!(!page.entries.is_empty() || page.rest.is_none());
        keys.extend(page.entries.into_iter().map(|(key, _)| key));
        rest = page.rest;
    }
    keys
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8),
    PutUntil(u8, u64),
    Delete(u8),
    DeleteRange(u8, Option<u8>),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0u8..30, any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        2 => (0u8..30, 990u64..1_010).prop_map(|(key, time_ms)| Step::PutUntil(key, time_ms)),
        2 => (0u8..30).prop_map(Step::Delete),
        1 => (0u8..30, prop::option::of(0u8..31)).prop_map(|(start, end)| Step::DeleteRange(start, end)),
    ]
}

proptest! {
    #[test]
    fn a_call_sees_its_own_changes_in_pages_of_any_size(
        stored in prop::collection::btree_map(0u8..30, any::<u8>(), 0..30),
        steps in prop::collection::vec(step(), 0..40),
        limit in 1u32..12,
    ) {
        let key = |number: u8| Key::from(vec![number]);
        let mut call = command(&State::default());
        stored.iter().for_each(|(number, value)| call.put(key(*number), vec![*value].into()).unwrap());
        let mut call = command(&call.into_state().unwrap());
        let mut model = stored;
        for step in steps {
            match step {
                Step::Put(number, value) => {
                    call.put(key(number), vec![value].into()).unwrap();
                    model.insert(number, value);
                }
                Step::PutUntil(number, time_ms) => {
                    let written = call.put_for(key(number), vec![7].into(), Lifetime::Until(time_ms)).unwrap();
                    prop_assert_eq!(written, time_ms > 1_000);
                    written.then(|| model.insert(number, 7));
                }
                Step::Delete(number) => {
                    call.delete(&key(number)).unwrap();
                    model.remove(&number);
                }
                Step::DeleteRange(start, end) => {
                    call.delete_range(&KeyRange { start: key(start), end: end.map(key) }).unwrap();
                    model.retain(|number, _| *number < start || end.is_some_and(|end| *number >= end));
                }
            }
            let mut expected: Vec<_> = model.keys().map(|number| key(*number)).collect();
            prop_assert_eq!(&scan_all(&mut call, Order::Ascending, limit), &expected);
            expected.reverse();
            prop_assert_eq!(scan_all(&mut call, Order::Descending, limit), expected);
        }
        let state = call.into_state().unwrap();
        let mut call = query(&state);
        for number in 0..30 {
            let value = call.get(&key(number)).unwrap().map(|value| value[0]);
            prop_assert_eq!(value, model.get(&number).copied());
        }
        // The entries for a lifetime are deleted with the key.
        let mut call = command(&state);
        call.delete_range(&KeyRange::default()).unwrap();
        prop_assert_eq!(call.into_state().unwrap().size_bytes(), 0);
    }

    /// An answer changes only if a key in its read set has changed.
    #[test]
    fn reads_cover_what_a_scan_depends_on(
        stored in prop::collection::btree_set(0u8..40, 0..30),
        (start, end, limit) in (0u8..40, prop::option::of(0u8..41), 0u32..8),
        is_descending in any::<bool>(),
        changed in 0u8..40,
    ) {
        let key = |number: u8| Key::from(vec![number]);
        let mut call = command(&State::default());
        stored.iter().for_each(|number| call.put(key(*number), Bytes::new()).unwrap());
        let before = call.into_state().unwrap();
        let mut call = command(&before);
        if stored.contains(&changed) {
            call.delete(&key(changed)).unwrap();
        } else {
            call.put(key(changed), Bytes::new()).unwrap();
        }
        let after = call.into_state().unwrap();
        let order = if is_descending { Order::Descending } else { Order::Ascending };
        let range = KeyRange { start: key(start), end: end.map(key) };
        let mut old = query(&before);
        let mut new = query(&after);
        if old.scan(&range, order, limit) != new.scan(&range, order, limit) {
            prop_assert!(old.reads().contains(&vec![1, changed].into()));
        }
    }
}

#[test]
fn a_query_remembers_its_reads_and_cannot_write() {
    let state = with_keys(3);
    let mut call = query(&state);
    call.get(&key("a")).unwrap();
    call.scan(&KeyRange::default(), Order::Ascending, 9).unwrap();
    assert_eq!(call.reads().keys.iter().collect::<Vec<_>>(), [&key("\u{1}a")]);
    assert_eq!(call.reads().ranges, [(key("\u{1}"), Some(key("\u{2}")))]);
    assert!(reason(call.put(key("a"), Bytes::new())).contains("call this function as a command"));
    assert!(reason(call.get(&key("a"))).contains("call this function as a command"), "the call has ended");
    assert!(command(&state).reads().keys.is_empty());
}

#[test]
fn sizes_are_limited() {
    let state = State::default();
    let long = |length| Bytes::from(vec![b'x'; length]);
    command(&state).put(long(MAX_KEY_BYTES), long(MAX_VALUE_BYTES)).unwrap();
    assert_eq!(reason(command(&state).put(long(1_025), Bytes::new())), "a key may have 1024 bytes, not 1025");
    assert!(reason(command(&state).put(key("a"), long(MAX_VALUE_BYTES + 1))).starts_with("a value may have"));
    assert!(reason(command(&state).set_timer(&"x".repeat(257), 1, Bytes::new())).starts_with("the name of a timer"));
    assert!(reason(command(&state).set_timer("x", 1, long(70_000))).starts_with("the data of a timer"));

    let mut call = command(&state);
    for number in 0..15 {
        call.put(numbered(number), long(MAX_VALUE_BYTES)).unwrap();
    }
    let page = call.scan(&KeyRange::default(), Order::Ascending, 9).unwrap();
    assert_eq!(page.entries.len(), 1, "two would exceed {MAX_PAGE_BYTES} bytes");
    assert_eq!(page.rest, Some(KeyRange { start: numbered(1), end: None }));
    assert!(reason(call.put(numbered(16), long(MAX_VALUE_BYTES))).contains("do it in several calls"));
    call.into_state().unwrap_err();
}

#[test]
fn a_hundred_thousand_keys_can_be_deleted_at_once() {
    let state = with_keys(100_000);
    let mut call = command(&state);
    call.delete_range(&KeyRange { start: numbered(1), end: None }).unwrap();
    let page = call.scan(&KeyRange::default(), Order::Descending, 2).unwrap();
    assert_eq!(page, Page { entries: vec![(numbered(0), Bytes::from_static(b"value"))], rest: None });
    let scans = (0..50).map(|_| call.scan(&KeyRange::default(), Order::Ascending, 2));
    assert!(reason(scans.collect::<Result<Vec<_>, _>>()).contains("keys that it has deleted"));
    let mut call = command(&state);
    call.delete_range(&KeyRange::default()).unwrap();
    assert_eq!(call.into_state().unwrap().size_bytes(), 0);
}

#[test]
fn a_full_state_can_only_become_smaller() {
    let limited = |state: &State| Transaction::command(state.clone(), context(), None, 100);
    let mut call = limited(&State::default());
    call.put(key("a"), vec![0; 60].into()).unwrap();
    let state = call.into_state().unwrap();
    assert!(reason(limited(&state).put(key("b"), vec![0; 60].into())).starts_with("the state is full"));

    // A lower limit, as after a change of the settings.
    let mut call = Transaction::command(state, context(), None, 10);
    call.put(key("a"), vec![0; 59].into()).unwrap();
    call.delete(&key("a")).unwrap();
    call.put(key("b"), Bytes::new()).unwrap();
    assert_eq!(call.into_state().unwrap().size_bytes(), 2);
}

#[test]
fn from_level_6_the_quota_applies_to_the_whole_call() {
    let state = with_keys(10);
    let replace = |value: &'static str| {
        let context = CallContext { level: FeatureLevel::NEWEST, ..context() };
        let mut call = Transaction::command(state.clone(), context, None, 1);
        call.put(numbered(10), value.into()).unwrap();
        call.delete(&numbered(0)).unwrap();
        call.into_state().map(|after| after.size_bytes())
    };
    assert_eq!(replace("less"), Ok(state.size_bytes() - 1));
    assert!(reason(replace("longer")).contains("--quota"));
}

#[test]
fn keys_belong_to_open_sessions_alone_and_a_put_frees_them() {
    let mut overlay = Overlay::new(State::default());
    overlay.open_session(3).unwrap();
    overlay.open_session(4).unwrap();
    let mut state = State::default();
    overlay.into_writes().apply(&mut state, drop).unwrap();

    let mut call = Transaction::command(state.clone(), context(), Some(3), u64::MAX);
    call.put(key("mine"), Bytes::new()).unwrap();
    call.put(key("was mine"), Bytes::new()).unwrap();
    assert!(call.put_for(key("theirs"), Bytes::new(), Lifetime::Session(4)).unwrap());
    assert!(!call.put_for(key("nobody's"), Bytes::new(), Lifetime::Session(5)).unwrap());
    let mut call = command(&call.into_state().unwrap());
    call.put(key("was mine"), Bytes::new()).unwrap();
    let mut overlay = Overlay::new(call.into_state().unwrap());
    assert_eq!(overlay.end_session(3).unwrap(), [key("mine")]);
    assert_eq!(overlay.end_session(4).unwrap(), [key("theirs")]);
    overlay.into_writes().apply(&mut state, drop).unwrap();

    let mut call = Transaction::command(state, context(), Some(3), u64::MAX);
    assert!(reason(call.put(key("mine"), Bytes::new())).contains("has ended"));
}

#[test]
fn a_session_has_a_limited_number_of_keys() {
    let mut overlay = Overlay::new(State::default());
    overlay.open_session(3).unwrap();
    let mut put = |number: u64| overlay.put_data(&number.to_be_bytes(), Bytes::new(), Some(Lifetime::Session(3)), 0);
    (0..MAX_SESSION_KEYS).for_each(|number| put(number).unwrap());
    put(0).unwrap();
    assert!(reason(put(MAX_SESSION_KEYS)).contains("would end with session 3"));
    assert_eq!(overlay.end_session(3).unwrap().len() as u64, MAX_SESSION_KEYS);
    assert_eq!(overlay.counters.bytes, 0);
}

#[test]
fn a_key_that_comes_and_goes_leaves_no_trace() {
    let mut call = command(&with_keys(1));
    call.put(key("new"), Bytes::new()).unwrap();
    call.delete(&key("new")).unwrap();
    call.delete(&key("neither")).unwrap();
    assert_eq!(call.into_writes().unwrap().digest(), None);
}

#[test]
fn a_range_that_ends_before_its_start_is_empty() {
    let mut call = command(&with_keys(5));
    let backwards = KeyRange { start: numbered(3), end: Some(numbered(1)) };
    assert_eq!(call.scan(&backwards, Order::Ascending, 9).unwrap(), Page::default());
    assert_eq!(call.scan(&backwards, Order::Descending, 9).unwrap(), Page::default());
    call.delete_range(&backwards).unwrap();
    let left = call.scan(&KeyRange::default(), Order::Ascending, 9).unwrap().entries;
    assert_eq!(left.len(), 5);
}

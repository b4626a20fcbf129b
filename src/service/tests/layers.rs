//! The layers of a state read as one map.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::{TestBase, next_base};
use crate::machine::Key;
use crate::service::overlay::Overlay;
use crate::service::{KeyRange, Lifetime, Order, State};

#[derive(Clone, Debug)]
enum Step {
    Set(u8, Option<u8>),
    /// Sets aside what has changed.
    Freeze,
    /// Puts it into the base.
    Commit,
    /// Takes it back.
    Thaw,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0u8..40, prop::option::weighted(0.6, any::<u8>())).prop_map(|(key, value)| Step::Set(key, value)),
        1 => Just(Step::Freeze),
        1 => Just(Step::Commit),
        1 => Just(Step::Thaw),
    ]
}

fn key(number: u8) -> Key {
    vec![1, number].into()
}

fn contents(state: &Overlay, range: &KeyRange, order: Order) -> Vec<(Key, Bytes)> {
    state.entries(range, order).collect::<Result<_, _>>().unwrap()
}

fn set(model: &mut BTreeMap<Key, Bytes>, key: Key, value: Option<Bytes>) {
    match value {
        Some(value) => model.insert(key, value),
        None => model.remove(&key),
    };
}

fn write(state: &mut State, number: u8, value: Option<Bytes>) {
    let mut overlay = Overlay::new(state.clone());
    overlay.set(key(number), value).unwrap();
    overlay.into_writes().apply(state);
}

/// Commits all of a state that has no base so far.
fn commit(state: &mut State) -> Arc<TestBase> {
    state.freeze();
    let base = Arc::new(TestBase(next_base(&BTreeMap::new(), state)));
    state.committed(base.clone());
    base
}

proptest! {
    /// Half of the steps take effect, and the others are still in the overlay when it is read.
    #[test]
    fn layers_read_as_one_map(steps in prop::collection::vec(step(), 1..120), start in 0u8..40, end in 0u8..41) {
        let (mut state, mut base) = (State::default(), BTreeMap::new());
        let (mut model, mut old) = (BTreeMap::new(), Vec::new());
        let (first, second) = steps.split_at(steps.len() / 2);
        for step in first {
            match step {
                Step::Set(number, value) => {
                    let value = value.map(|value| Bytes::from(vec![value]));
                    write(&mut state, *number, value.clone());
                    set(&mut model, key(*number), value);
                }
                Step::Freeze => _ = state.freeze(),
                Step::Commit if state.frozen().next().is_some() => {
                    base = next_base(&base, &state);
                    state.committed(Arc::new(TestBase(base.clone())));
                }
                Step::Commit => {}
                Step::Thaw => state.thaw(),
            }
            old.push((state.clone(), model.clone()));
        }
        let mut overlay = Overlay::new(state);
        for step in second {
            if let Step::Set(number, value) = step {
                let value = value.map(|value| Bytes::from(vec![value]));
                let read = key(number & !1);
                prop_assert_eq!(overlay.get_for_update(read.clone()).unwrap(), model.get(&read).cloned());
                overlay.set(key(*number), value.clone()).unwrap();
                set(&mut model, key(*number), value);
            }
        }
        old.push((State::default(), BTreeMap::new()));
        let read_later = old.into_iter().map(|(state, model)| (Overlay::new(state), model));
        for (overlay, model) in read_later.chain([(overlay, model)]) {
            let range = KeyRange { start: key(start), end: Some(key(end)) };
            let is_inside = |(key, _): &(&Key, &Bytes)| **key >= range.start && Some(*key) < range.end.as_ref();
            let mut expected: Vec<_> =
                model.iter().filter(is_inside).map(|(key, value)| (key.clone(), value.clone())).collect();
            prop_assert_eq!(&contents(&overlay, &range, Order::Ascending), &expected);
            expected.reverse();
            prop_assert_eq!(contents(&overlay, &range, Order::Descending), expected);
            prop_assert!((0..40).all(|number| overlay.get(&key(number)).unwrap() == model.get(&key(number)).cloned()));
            prop_assert_eq!(overlay.counters.bytes, 3 * model.len() as u64);
        }
    }
}

#[test]
fn a_base_gives_the_state_back_after_a_restart() {
    let mut state = State::default();
    let mut overlay = Overlay::new(state.clone());
    overlay.set(key(7), Some(Bytes::from_static(b"value"))).unwrap();
    overlay.into_writes().apply(&mut state);
    assert!(state.freeze());
    assert!(!state.freeze(), "one commit is under way");
    let base: Arc<TestBase> = Arc::new(TestBase(next_base(&BTreeMap::new(), &state)));
    let again = State::of_base(base).unwrap();
    assert_eq!((again.size_bytes(), again.get(&key(7)).unwrap().unwrap()), (7, Bytes::from_static(b"value")));
    State::of_base(Arc::new(TestBase(BTreeMap::new()))).unwrap_err();
}

#[test]
fn keys_that_come_and_go_between_commits_leave_no_tombstones() {
    let mut state = State::default();
    write(&mut state, 0, Some(Bytes::new()));
    commit(&mut state);
    for number in 0..100 {
        for value in [Some("first"), Some("second"), None] {
            write(&mut state, number, value.map(Bytes::from));
        }
    }
    let mut entries = state.entries(&KeyRange { start: key(0), end: Some(key(100)) }, Order::Ascending);
    assert_eq!((entries.next(), entries.hidden()), (None, 1), "only the key in the base needs one");
}

#[test]
fn a_state_that_is_rebuilt_during_a_commit_hides_what_the_commit_adds() {
    let mut state = State::default();
    let old_base = commit(&mut state);
    write(&mut state, 7, Some(Bytes::new()));
    state.freeze();
    let mut rebuilt = State::of_base(old_base.clone()).unwrap();
    write(&mut rebuilt, 7, Some(Bytes::new()));
    write(&mut rebuilt, 7, None);
    rebuilt.committed(Arc::new(TestBase(next_base(&old_base.0, &state))));
    assert_eq!(rebuilt.get(&key(7)), Ok(None));
}

#[test]
fn a_key_that_is_deleted_again_after_a_failed_commit_stays_deleted() {
    let mut state = State::default();
    write(&mut state, 7, Some(Bytes::new()));
    commit(&mut state);
    write(&mut state, 7, None);
    state.freeze();
    write(&mut state, 7, Some(Bytes::new()));
    state.thaw();
    write(&mut state, 7, None);
    assert_eq!(state.get(&key(7)), Ok(None));
}

#[test]
fn a_lifetime_goes_with_its_key_after_a_restart() {
    let mut state = State::default();
    let mut overlay = Overlay::new(state.clone());
    overlay.put_data(b"key", Bytes::new(), Some(Lifetime::Until(5))).unwrap();
    overlay.into_writes().apply(&mut state);
    let mut overlay = Overlay::new(State::of_base(commit(&mut state)).unwrap());
    overlay.delete_data(b"key").unwrap();
    assert_eq!(overlay.counters.bytes, 0);
}

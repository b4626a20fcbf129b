//! The layers of a state read as one map.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use proptest::prelude::*;

use super::{TestBase, next_base};
use crate::feature_level::FeatureLevel;
use crate::machine::Key;
use crate::service::call::overlay::Overlay;
use crate::service::{Base, CallContext, Change, KeyRange, Lifetime, Order, Scratch, State, Transaction};

#[derive(Clone, Debug)]
enum Step {
    Set(u8, Option<u8>),
    /// Seals the changes for a commit.
    Freeze,
    /// Writes the sealed changes to the base.
    Commit,
    /// Abandons the commit.
    Thaw,
    /// Moves the changes to a temporary database.
    Spill,
    /// Deletes a run of keys at once.
    Clear(u8, u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0u8..40, prop::option::weighted(0.6, any::<u8>())).prop_map(|(key, value)| Step::Set(key, value)),
        1 => Just(Step::Freeze),
        1 => Just(Step::Commit),
        1 => Just(Step::Thaw),
        2 => Just(Step::Spill),
        1 => (0u8..40, 0u8..12).prop_map(|(first, count)| Step::Clear(first, count)),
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
    overlay.into_writes().apply(state, drop).unwrap();
}

/// Commits a whole state that has no base yet.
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
        let mut state = State::default();
        let mut base = BTreeMap::new();
        let mut model = BTreeMap::new();
        let mut old = Vec::new();
        let (first, second) = steps.split_at(steps.len() / 2);
        let mut scratch = None;
        for step in first {
            match step {
                Step::Set(number, value) => {
                    let value = value.map(|value| Bytes::from(vec![value]));
                    write(&mut state, *number, value.clone());
                    set(&mut model, key(*number), value);
                }
                Step::Clear(first, count) => {
                    let mut overlay = Overlay::new(state.clone());
                    (*first..first + count).for_each(|number| overlay.set(key(number), None).unwrap());
                    overlay.into_writes().apply(&mut state, drop).unwrap();
                    model.retain(|key, _| !(*first..first + count).contains(&key[1]));
                }
                Step::Spill => state.spill(&mut scratch, 0).unwrap(),
                Step::Freeze => (_, scratch) = (state.freeze(), None),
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
                prop_assert_eq!(overlay.get_for_update(read[..].into()).unwrap(), model.get(&read).cloned());
                overlay.set(key(*number), value.clone()).unwrap();
                set(&mut model, key(*number), value);
            } else {
                overlay.merge_deletions().unwrap();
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
    overlay.into_writes().apply(&mut state, drop).unwrap();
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
    state.freeze();
    let deletions = state.frozen().filter(|change| matches!(change, Ok(Change::Delete(..))));
    assert_eq!(deletions.count(), 1, "only the key in the base needs one");
}

#[test]
fn overwritten_values_take_no_room_also_after_failed_commits() {
    let mut state = State::default();
    commit(&mut state);
    let mut sizes = (0..50).map(|_| {
        write(&mut state, 7, Some(vec![0; 1_000].into()));
        state.freeze();
        let sizes = (state.frozen_bytes(), state.memory_bytes());
        state.thaw();
        sizes
    });
    let first = sizes.next().unwrap();
    assert_eq!(first.0, 1_002 + 17, "the value and the counters");
    assert!(sizes.all(|sizes| sizes == first));
}

#[test]
fn a_state_that_was_rebuilt_during_a_commit_does_not_take_its_base() {
    let mut state = State::default();
    let base = commit(&mut state);
    assert!(!State::of_base(base.clone()).unwrap().committed(base));
}

/// Counts the entries that are read from a base.
struct CountingBase(TestBase, AtomicUsize);

impl Base for CountingBase {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, String> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(key)
    }

    fn range(&self, range: &KeyRange, order: Order, limit: usize) -> Result<Vec<(Key, Bytes)>, String> {
        self.0.range(range, order, limit).inspect(|page| _ = self.1.fetch_add(page.len() + 1, Ordering::Relaxed))
    }

    fn scratch(&self) -> Result<Option<Box<dyn Scratch>>, String> {
        self.0.scratch()
    }
}

#[test]
fn a_pop_reads_as_little_after_thousands_of_pops_as_at_first() {
    const ROWS: u32 = 3_000;
    let context = CallContext { level: FeatureLevel::NEWEST, ..CallContext::default() };
    let call = |state: &State| Transaction::command(state.clone(), context.clone(), None, u64::MAX);
    let mut filling = call(&State::default());
    (0..ROWS).for_each(|row| filling.put(row.to_be_bytes(), Bytes::new()).unwrap());
    let rows = commit(&mut filling.into_state().unwrap());

    for (order, pops_per_call) in [(Order::Ascending, 1), (Order::Descending, 1), (Order::Ascending, ROWS)] {
        let base = Arc::new(CountingBase(TestBase(rows.0.clone()), AtomicUsize::new(0)));
        let mut state = State::of_base(base.clone()).unwrap();
        let mut scratch = None;
        for first in (0..ROWS).step_by(pops_per_call as usize) {
            let mut call = call(&state);
            for row in first..first + pops_per_call {
                base.1.store(0, Ordering::Relaxed);
                let (key, _) = call.scan(&KeyRange::default(), order, 1).unwrap().entries.remove(0);
                assert_eq!(key[..], if order == Order::Ascending { row } else { ROWS - 1 - row }.to_be_bytes());
                call.delete(&key).unwrap();
                assert!(base.1.load(Ordering::Relaxed) < 50, "pop {row} in order {order:?}");
            }
            state = call.into_state().unwrap();
            // The deleted keys are spread over all kinds of layers.
            match first % 2_000 {
                100 => (_, scratch) = (state.freeze(), None),
                200 => state.thaw(),
                300 | 400 => state.spill(&mut scratch, 0).unwrap(),
                _ => {}
            }
        }
    }
}

#[test]
fn appended_keys_rarely_search_the_base_and_are_found_in_every_layer() {
    let mut state = State::default();
    write(&mut state, 200, Some(Bytes::from("old")));
    let base = Arc::new(CountingBase(TestBase(commit(&mut state).0.clone()), AtomicUsize::new(0)));
    let mut state = State::of_base(base.clone()).unwrap();
    let mut scratch = None;
    for (first, is_spilled) in [(0, false), (100, true)] {
        base.1.store(0, Ordering::Relaxed);
        (first..first + 100).for_each(|number| write(&mut state, number, Some(Bytes::new())));
        assert!(base.1.load(Ordering::Relaxed) < 10, "{:?} reads", base.1);
        assert_eq!(state.get(&key(200)), Ok(Some(Bytes::from("old"))), "the gap ends before this key");
        if is_spilled {
            state.spill(&mut scratch, 0).unwrap()
        } else {
            assert!(state.freeze())
        }
        assert!((0..first + 100).all(|number| state.get(&key(number)) == Ok(Some(Bytes::new()))));
    }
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
    overlay.put_data(b"key", Bytes::new(), Some(Lifetime::Until(5)), 0).unwrap();
    overlay.into_writes().apply(&mut state, drop).unwrap();
    let mut overlay = Overlay::new(State::of_base(commit(&mut state)).unwrap());
    overlay.delete_data(b"key").unwrap();
    assert_eq!(overlay.counters.bytes, 0);
}

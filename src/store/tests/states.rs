//! The databases of services: missing files, and the space of what was deleted.

use std::fs;

use super::*;
use crate::machine::Key;
use crate::service::{Base, CallContext, State, Transaction};

const PEER: Incarnation = Incarnation(0xab);
const VALUE_BYTES: usize = 1 << 20;

fn key(number: u8) -> Key {
    vec![number].into()
}

/// Calls a function that may write to a state, and returns the state after it.
fn change(state: State, change: impl FnOnce(&mut Transaction)) -> State {
    let mut call = Transaction::command(state, CallContext::default(), None, u64::MAX);
    change(&mut call);
    call.into_state().unwrap()
}

fn value_in(checkpoint: &Arc<Checkpoint>, number: u8) -> Option<usize> {
    let state = State::of_base(Arc::clone(checkpoint) as Arc<dyn Base>).unwrap();
    Transaction::query(state, CallContext::default()).get(&key(number)).unwrap().map(|value| value.len())
}

#[test]
fn a_missing_state_stops_no_store() {
    let bench = Bench::new();
    bench.create(PEER.0);
    let snapshots = bench.store.snapshots();
    drop(snapshots.load_state(PEER).unwrap().finish(&header(snapshot_meta(1, 1))).unwrap());
    bench.write(PEER, Write { snapshot: Some(snapshot_meta(1, 1).into()), ..append(2, 2, 1) });
    let position = snapshot_meta(1, 1).position;
    assert_eq!(snapshots.lost_state(PEER, position), None);
    drop(snapshots);
    let (dir, limits) = bench.closed();
    fs::remove_file(options(&dir).snapshot_dir.join("00000000000000ab/state.redb")).unwrap();
    let bench = Bench::at(dir, limits);
    let lost = bench.store.snapshots().lost_state(PEER, position).unwrap();
    assert!(lost.ends_with("state.redb is missing"), "{lost}");
}

#[test]
fn large_deletions_give_space_back() {
    let bench = Bench::new();
    let snapshots = bench.store.snapshots();
    let value = Bytes::from(pattern(VALUE_BYTES));
    let mut state = State::default();
    for numbers in [0..12, 12..24] {
        state = change(state, |call| numbers.for_each(|number| call.put(key(number), value.clone()).unwrap()));
    }
    state.freeze();
    let mut loader = snapshots.load_state(PEER).unwrap();
    loader.insert_frozen(&state).unwrap();
    let full = Arc::new(loader.finish(&header(snapshot_meta(1, 1))).unwrap());
    state.committed(Arc::clone(&full) as Arc<dyn Base>);

    // Half of the entries are not worth a copy.
    let mut sizes_bytes = Vec::new();
    let mut last = Arc::clone(&full);
    for (index, deleted) in [(2, 0..12), (3, 12..23)] {
        state = change(state, |call| deleted.for_each(|number| call.delete(&key(number)).unwrap()));
        state.freeze();
        let committed = last.commit(&state, &header(snapshot_meta(1, index))).unwrap();
        let before_bytes = committed.size_bytes().unwrap();
        last = Arc::new(snapshots.shrink_state(PEER, committed, state.size_bytes()).unwrap());
        state.committed(Arc::clone(&last) as Arc<dyn Base>);
        sizes_bytes.push((before_bytes, last.size_bytes().unwrap()));
    }
    let [(half_before, half_after), (few_before, few_after)] = sizes_bytes[..] else { panic!("two commits") };
    assert_eq!(half_before, half_after);
    assert!(few_after < few_before / 4, "{few_before} bytes became {few_after}");
    assert_eq!([1, 22, 23].map(|number| value_in(&last, number)), [None, None, Some(VALUE_BYTES)]);
    assert_eq!([1, 23].map(|number| value_in(&full, number)), [Some(VALUE_BYTES); 2], "it can still be read");
    let opened = snapshots.checkpoint(PEER, snapshot_meta(1, 3).position).unwrap().unwrap();
    assert_eq!(value_in(&opened, 23), Some(VALUE_BYTES));
}

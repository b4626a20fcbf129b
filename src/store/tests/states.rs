//! The databases of services: missing and damaged files, and the space of what was deleted or pinned.

use std::fs;

use super::bit_flips::scrub;
use super::*;
use crate::machine::Key;
use crate::service::{Base, CallContext, KeyRange, Order, State, Transaction};

const PEER: Incarnation = Incarnation(0xab);
const VALUE_BYTES: usize = 1 << 20;

fn key(number: u8) -> Key {
    vec![number].into()
}

/// Calls a function that can write to a state, and returns the resulting state.
pub(super) fn change(state: State, change: impl FnOnce(&mut Transaction)) -> State {
    let mut call = Transaction::command(state, CallContext::default(), None, u64::MAX);
    change(&mut call);
    call.into_state().unwrap()
}

/// Installs a new state as a peer's checkpoint at entry 1.
pub(super) fn load(snapshots: &Snapshots, peer: Incarnation, state: &mut State) -> Arc<Checkpoint> {
    state.freeze();
    let mut loader = snapshots.load_state(peer).unwrap();
    loader.insert_frozen(state).unwrap();
    let checkpoint = Arc::new(loader.finish(&header(snapshot_meta(1, 1))).unwrap());
    state.committed(Arc::clone(&checkpoint) as Arc<dyn Base>);
    checkpoint
}

fn value_in(checkpoint: &Arc<Checkpoint>, number: u8) -> Option<usize> {
    let state = State::of_base(Arc::clone(checkpoint) as Arc<dyn Base>).unwrap();
    Transaction::query(state, CallContext::default()).get(&key(number)).unwrap().map(|value| value.len())
}

#[test]
fn the_store_opens_although_a_state_is_missing() {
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
    let full = load(&snapshots, PEER, &mut state);

    // Half of the entries are not worth a copy.
    let mut sizes_bytes = Vec::new();
    let mut last = Arc::clone(&full);
    for (index, deleted) in [(2, 0..12), (3, 12..23)] {
        state = change(state, |call| deleted.for_each(|number| call.delete(&key(number)).unwrap()));
        state.freeze();
        let committed = last.commit(&state, &header(snapshot_meta(1, index)), &RequestIdChanges::default()).unwrap();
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

#[test]
fn a_slow_reader_does_not_make_the_file_grow_without_bound() {
    let bench = Bench::new();
    let snapshots = bench.store.snapshots();
    let fill = |state, byte| {
        let value = Bytes::from(vec![byte; VALUE_BYTES / 2 - 100]);
        change(state, |call| (0..8).for_each(|number| call.put(key(number), value.clone()).unwrap()))
    };
    let mut state = fill(State::default(), 0);
    let mut last = load(&snapshots, PEER, &mut state);
    let reader = SnapshotReader::of_checkpoint(Arc::clone(&last));

    let mut sizes_bytes = Vec::new();
    for index in 2..16 {
        state = fill(state, index);
        state.freeze();
        let committed =
            last.commit(&state, &header(snapshot_meta(1, index.into())), &RequestIdChanges::default()).unwrap();
        last = Arc::new(snapshots.shrink_state(PEER, committed, state.size_bytes()).unwrap());
        state.committed(Arc::clone(&last) as Arc<dyn Base>);
        sizes_bytes.push(last.size_bytes().unwrap());
    }

    // 56 MiB were written.
    assert!(sizes_bytes.iter().all(|size_bytes| *size_bytes < 40 << 20), "{sizes_bytes:?}");
    reader.verify().unwrap();
}

#[test]
fn a_file_that_is_far_larger_than_its_entries_is_copied_whatever_the_cause() {
    let bench = Bench::new();
    let snapshots = bench.store.snapshots();
    let mut state = change(State::default(), |call| call.put(key(1), key(1)).unwrap());
    let first = load(&snapshots, PEER, &mut state);
    state.freeze();
    let large = SnapshotHeader { host: pattern(20 << 20).into(), ..header(snapshot_meta(1, 2)) };
    let second = first.commit(&state, &large, &RequestIdChanges::default()).unwrap();
    let third = second.commit(&state, &header(snapshot_meta(1, 3)), &RequestIdChanges::default()).unwrap();
    let copy = snapshots.shrink_state(PEER, third, state.size_bytes()).unwrap();
    assert!(copy.size_bytes().unwrap() < 16 << 20);
}

#[test]
fn entries_of_an_invalid_state_are_neither_sent_nor_copied() {
    let bench = Bench::new();
    let snapshots = bench.store.snapshots();
    let (sender, reported) = channel();
    snapshots.on_damage(move |peer| sender.send(peer).unwrap());
    let mut state = change(State::default(), |call| (0..3).for_each(|n| call.put(key(n), key(n)).unwrap()));
    let entries = load(&snapshots, PEER, &mut state).range(&KeyRange::default(), Order::Ascending, 9).unwrap();

    for (missing, reason) in [(1, "as many entries as it says"), (entries.len() - 1, "it ends too early")] {
        let mut loader = snapshots.load_state(PEER).unwrap();
        for (_, (key, value)) in entries.iter().enumerate().filter(|(index, _)| *index != missing) {
            loader.insert(key.clone(), value.clone()).unwrap();
        }
        let checkpoint = loader.finish(&header(snapshot_meta(1, 1))).unwrap();
        assert_eq!(snapshots.damage(PEER), None, "a new file has a new mark");

        let error = snapshots.open_raw(PEER, snapshot_meta(1, 1).position).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(reported.try_iter().collect::<Vec<_>>(), [PEER]);
        drop(checkpoint);
        let lost = snapshots.lost_state(PEER, snapshot_meta(1, 1).position).unwrap();
        assert!(lost.contains(reason), "the mark outlasts the open file: {lost}");
    }
}

#[test]
fn the_scrub_finds_a_damaged_row_in_a_page_with_a_valid_checksum() {
    let bench = Bench::new();
    let snapshots = bench.store.snapshots();
    drop(load(&snapshots, PEER, &mut State::default()));
    let database = redb::Database::open(snapshots.states.path(PEER)).unwrap();
    let transaction = database.begin_write().unwrap();
    let table = redb::TableDefinition::<&[u8], &[u8]>::new("entries");
    transaction.open_table(table).unwrap().insert(&b"key"[..], &b"no checksum"[..]).unwrap();
    transaction.commit().unwrap();
    drop(database);
    scrub(&snapshots);
    assert!(snapshots.damage(PEER).unwrap().contains("a damaged entry"));
}

#[test]
fn the_scrub_does_not_mistake_a_commit_for_damage() {
    let bench = Bench::new();
    let snapshots = bench.store.snapshots();
    let fill = |state, byte| {
        change(state, |call| (0..=255).for_each(|number| call.put(key(number), vec![byte; 3_000].into()).unwrap()))
    };
    let mut state = fill(State::default(), 0);
    let mut last = load(&snapshots, PEER, &mut state);

    thread::scope(|scope| {
        let committing = scope.spawn(move || {
            for index in 2..20 {
                state = fill(state, index);
                state.freeze();
                last = Arc::new(
                    last.commit(&state, &header(snapshot_meta(1, index.into())), &RequestIdChanges::default()).unwrap(),
                );
                state.committed(Arc::clone(&last) as Arc<dyn Base>);
            }
        });
        while !committing.is_finished() {
            scrub(&snapshots);
        }
    });
    assert_eq!(snapshots.damage(PEER), None);
}

#[test]
fn a_backup_that_has_released_the_log_still_has_its_entries() {
    let bench = Bench::new();
    let peer = bench.create(1);
    bench.write(peer, append(2, 9, 100 << 10));
    let hold = Arc::new(());
    let held = Arc::downgrade(&hold);
    let log = HeldLog::new(bench.store.clone(), peer, (Index(2), Index(8)), hold);
    let mut entries = log.entries(peer, &log_read(2, 8, 0)).unwrap();
    assert!(matches!(log.release(u64::MAX), Err(StoreError::DiskFull { .. })) && held.strong_count() == 1);
    log.release(0).unwrap();
    assert_eq!(held.strong_count(), 0);
    bench.write(peer, Write { discard_through: Some(snapshot_meta(1, 9).position), ..Write::new(WriteToken(10)) });
    while entries.len() < 7 {
        entries.extend(log.entries(peer, &log_read(2 + entries.len() as u64, 8, 0)).unwrap());
    }
    assert_eq!(entries, append(2, 8, 100 << 10).entries);
}

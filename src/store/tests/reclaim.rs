//! The disk space of old entries is reclaimed, even while nothing is written.

use std::sync::atomic::{AtomicBool, Ordering};

use super::purge::log_bytes;
use super::*;

const ENTRY_BYTES: usize = 100_000;
const ENTRIES: u64 = 200;

/// Creates a peer with a short log. Its last entries are stored after the long log of another peer, which is then
/// removed.
fn bench() -> (Bench, Incarnation) {
    let bench = Bench::new();
    let (stays, goes) = (bench.create(1), bench.create(2));
    bench.write(stays, append(2, 60, 1_000));
    (2..ENTRIES).for_each(|index| bench.store.write(goes, append(index, index, ENTRY_BYTES)));
    // These entries are at the end of the file.
    bench.write(stays, append(61, 99, 1_000));
    bench.store.remove_peer(goes);
    bench.wait(Completion::Removed(goes));
    (bench, stays)
}

#[test]
fn the_space_of_a_removed_log_is_reclaimed_without_writes_while_readers_continue() {
    let (bench, peer) = bench();
    assert!(log_bytes(&bench) > ENTRIES * ENTRY_BYTES as u64 / 2, "{}", log_bytes(&bench));
    let is_over = AtomicBool::new(false);
    let deadline = std::time::Instant::now() + MAX_WAIT;
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(bench.store.read(peer, &log_read(2, 99, usize::MAX)).unwrap().len(), 98);
            }
        });
        bench.store.reclaim();
        while log_bytes(&bench) > 2 << 20 && std::time::Instant::now() < deadline {
            thread::yield_now();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(log_bytes(&bench) <= 2 << 20, "{}", log_bytes(&bench));
    bench.write(peer, append(100, 100, 1_000));
    assert_eq!(bench.reopened().read(peer, 2, 100).unwrap(), append(2, 100, 1_000).entries);
}

#[test]
fn the_newest_entries_are_read_while_the_database_is_compacted() {
    let dir = TempDir::new().unwrap();
    let (mut engine, _) = StorageEngine::open(Arc::new(SystemDisk), &options(&dir), PurgeLimits::default()).unwrap();
    let peer = Incarnation(1);
    let bootstrap = Write::bootstrap(configuration(1), 1_000);
    engine.commit(vec![Operation::Create { incarnation: peer, record: record(peer), bootstrap }]).unwrap();
    engine.commit(vec![Operation::Write(peer, append(2, 9, 10))]).unwrap();
    let mut found = Vec::new();
    let compact = || {
        found = engine.read(peer, &log_read(2, 9, usize::MAX))?;
        Err(StoreError::Closed)
    };
    assert!(engine.view().without_readers(compact).is_err());
    assert_eq!(found, append(2, 9, 10).entries);
}

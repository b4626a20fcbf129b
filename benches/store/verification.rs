//! Measures the cost of verifying the pages of a service's state. Compares random reads from a state that is six times
//! the size of its cache with the same reads from a copy of the file through plain redb. Both files are in the OS page
//! cache.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use rustix::time::{ClockId, clock_gettime};
use zraft::raft::{Configuration, SnapshotMeta};
use zraft::service::Base;
use zraft::store::{PurgeLimits, SnapshotHeader, StorageEngine, StoreOptions, SystemDisk};
use zraft::types::{ClusterId, Digest, HashChain, Incarnation, LogPosition};
use zraft_test_support::judge::{judge, median};

const PEER: Incarnation = Incarnation(1);
const ROWS: u64 = 400_000;
const VALUE_BYTES: usize = 480;
/// The cache size of a state database.
const CACHE_BYTES: usize = 32 << 20;
const ROUNDS: u64 = 41;
const READS: u32 = 10_000;

/// 5% of the CPU time that a node has for a call at 12,000 calls a second, in microseconds.
const MAX_ADDED_US: f64 = 0.05 * 1e6 / 12_000.0;

pub fn measure(dir: &Path) -> bool {
    let options = StoreOptions {
        log_dir: dir.join("log"),
        snapshot_dir: dir.join("snapshots"),
        node: "127.0.0.1:7400".parse().unwrap(),
        cache_bytes: 1 << 20,
        max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
        snapshot_backup_count: 0,
    };
    let (engine, _) = StorageEngine::open(Arc::new(SystemDisk), &options, PurgeLimits::default()).unwrap();
    let mut loader = engine.snapshots().load_state(PEER).unwrap();
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    (0..ROWS).for_each(|row| loader.insert(Bytes::copy_from_slice(&row.to_be_bytes()), value.clone()).unwrap());
    let meta = SnapshotMeta { position: LogPosition::ZERO, time_ms: 0, configuration: Configuration::default() };
    let (cluster, backend, chain) = (ClusterId(1), Digest::default(), HashChain(0));
    drop(loader.finish(&SnapshotHeader { cluster, meta, backend, chain, host: Bytes::new() }).unwrap());

    let copy = dir.join("copy.redb");
    std::fs::copy(options.snapshot_dir.join(format!("{:016x}/state.redb", PEER.0)), &copy).unwrap();
    let database = Database::builder().set_cache_size(CACHE_BYTES).open(copy).unwrap();
    let table = database.begin_read().unwrap().open_table(TableDefinition::<&[u8], &[u8]>::new("entries")).unwrap();
    let unverified = |key: &[u8]| Bytes::copy_from_slice(ReadableTable::get(&table, key).unwrap().unwrap().value());
    let checkpoint = engine.snapshots().checkpoint(PEER, LogPosition::ZERO).unwrap().unwrap();
    let verified = |key: &[u8]| checkpoint.get(key).unwrap().unwrap();

    let rounds: Vec<_> = (0..ROUNDS).map(|seed| (read_us(seed, unverified), read_us(seed, verified))).collect();
    let of_rounds = |figure: fn(&(f64, f64)) -> f64| median(rounds.iter().map(figure).collect());
    let (plain_us, ratio) = (of_rounds(|round| round.0), of_rounds(|round| round.1 / round.0));
    println!("a read by redb alone takes {plain_us:.2} µs, and {ratio:.2} times as long with all checksums");
    let added_us = of_rounds(|round| round.1 - round.0);
    judge("checksums add at most 5% of a call to a read", added_us, " µs", added_us <= MAX_ADDED_US)
}

/// The CPU time of one random read, in microseconds.
fn read_us(seed: u64, read: impl Fn(&[u8]) -> Bytes) -> f64 {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let keys: Vec<_> = (0..READS).map(|_| rng.random_range(0..ROWS).to_be_bytes()).collect();
    let began_us = cpu_us();
    keys.iter().for_each(|key| drop(std::hint::black_box(read(key))));
    (cpu_us() - began_us) / f64::from(READS)
}

fn cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

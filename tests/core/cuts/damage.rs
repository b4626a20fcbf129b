//! Tests flipped bits, truncated files and zeroed sectors. The store must either report the damaged file or lose
//! nothing.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use zraft::store::{StorageEngine, StoreError};

use super::node::{LOG_DIR, Node, options};
use crate::sample::is_whole;
use crate::sim::faults::Counts;

/// Returns a node that ran for a while and then either closed its store or was killed. There is no power cut, because
/// after one, damage to the newest commit batch would be indistinguishable from a torn write.
fn node(seed: u64, is_closed: bool) -> Node {
    let mut node = Node::new(seed);
    let mut engine = node.open().expect("there is power");
    while node.model.snapshots().is_empty() || node.disk.changes() < 800 {
        node.act(&mut engine).expect("there is power");
    }
    if is_closed {
        engine.close();
    } else {
        node.kill();
    }
    node
}

fn log_path() -> PathBuf {
    Path::new(LOG_DIR).join("log.redb")
}

/// Returns the path of the WAL, which holds the newest commit batches until they reach the database.
fn wal_path() -> PathBuf {
    Path::new(LOG_DIR).join("log.ahead")
}

/// Damage to a file.
#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip { byte: usize, bit: u8 },
    Cut { size: usize },
    Zeros { sector: usize },
}

/// One in this many kinds of damage is tried.
fn stride() -> usize {
    if is_whole() { 1 } else { 5 }
}

impl Damage {
    /// Lists the damage to try: at each of the first bytes of a file, and at every `step`th byte after that.
    fn of(size: usize, step: usize) -> Vec<Self> {
        let bytes = (0..400.min(size)).chain((400..size).step_by(step));
        let flips = bytes.clone().map(|byte| Self::Flip { byte, bit: (byte % 8) as u8 });
        let cuts = bytes.step_by(5).map(|size| Self::Cut { size });
        let zeros = (0..size / 512).step_by(step.div_ceil(256)).map(|sector| Self::Zeros { sector });
        flips.chain(cuts).chain(zeros).step_by(stride()).collect()
    }

    fn apply(self, original: &[u8]) -> Vec<u8> {
        let mut bytes = original.to_vec();
        match self {
            Self::Flip { byte, bit } => bytes[byte] ^= 1 << bit,
            Self::Cut { size } => bytes.truncate(size),
            Self::Zeros { sector } => bytes[sector * 512..][..512].fill(0),
        }
        bytes
    }
}

/// Returns whether `error` reports `file` as damaged.
fn blames(error: &StoreError, file: &Path) -> bool {
    match error {
        StoreError::Corrupt { path, .. }
        | StoreError::CorruptBatch { path, .. }
        | StoreError::UnknownVersion { path, .. } => path == file,
        _ => false,
    }
}

#[test]
fn a_damaged_log_is_reported_or_loses_nothing() {
    // Commit batches occupy only the first part of the WAL file.
    for (seed, is_closed, path, damaged_bytes, step) in [
        (0, true, log_path(), usize::MAX, 509),
        (1, false, log_path(), usize::MAX, 509),
        (4, false, wal_path(), 12_000, 17),
    ] {
        let mut counts = Counts::default();
        let node = node(seed, is_closed);
        let original = node.disk.content(&path);
        for damage in Damage::of(original.len().min(damaged_bytes), step) {
            let mut node = node.fork(0);
            node.disk.set_content(&path, &damage.apply(&original));
            match catch_unwind(AssertUnwindSafe(|| node.try_open())) {
                Ok(Ok(_)) => counts.count("no consequence"),
                Ok(Err(error)) if blames(&error, &path) => counts.count("refused"),
                Ok(Err(error)) => panic!("{damage:?}: {error:?}"),
                Err(_) => panic!("{damage:?}: a panic, or other data"),
            }
        }
        println!("{}\n{counts}", path.display());
        let least = 100 / stride() as u64;
        assert!(counts.of("refused") > least && counts.of("no consequence") > least, "{counts}");
    }
}

/// The cache cannot hold all pages, so the store reads some from the file after it has been damaged.
#[test]
fn a_log_that_is_damaged_while_it_is_open_gives_no_wrong_data() {
    let mut counts = Counts::default();
    let node = node(2, true);
    let original = node.disk.content(&log_path());
    for damage in Damage::of(original.len(), 1_021) {
        let mut node = node.fork(0);
        let opened = StorageEngine::open(Arc::new(node.disk.clone()), &options(), node.limits);
        let mut engine = opened.expect("it is not damaged").0;
        node.disk.set_content(&log_path(), &damage.apply(&node.disk.content(&log_path())));
        let used = (0..12).try_for_each(|_| {
            node.check_logs(&engine)?;
            let batch = node.random_batch();
            engine.commit(batch).map(drop)
        });
        match used {
            Ok(()) => counts.count("no consequence"),
            Err(error) if blames(&error, &log_path()) => counts.count("refused"),
            Err(error) => panic!("{damage:?}: {error:?}"),
        }
    }
    println!("{counts}");
}

#[test]
fn a_damaged_snapshot_is_reported() {
    let node = node(3, true);
    let path = node.snapshot_files().into_iter().next().expect("a snapshot");
    let original = node.disk.content(&path);
    for damage in Damage::of(original.len(), 1) {
        let damaged = damage.apply(&original);
        if damaged == original {
            continue;
        }
        let mut node = node.fork(0);
        node.disk.set_content(&path, &damaged);
        let error = node.try_open().map(drop).expect_err("a damaged snapshot is noticed once it is read");
        assert!(blames(&error, &path), "{damage:?}: {error:?}");
    }
}

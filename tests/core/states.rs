//! Tests power cuts, kills and failed syncs while a service's state is being committed to its database.

use std::sync::Arc;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::interface::Value;
use zraft::machine::{BackendCommand, Moment, RequestIdChanges};
use zraft::raft::{Configuration, SnapshotMeta, Write};
use zraft::service::Service;
use zraft::service::testing::Seats;
use zraft::service::{Base, ServiceFactory, State};
use zraft::store::{
    Checkpoint, Disk, Operation, PurgeLimits, SnapshotHeader, Snapshots, StorageEngine, StoreError, StoreOptions,
};
use zraft::types::{ClusterId, Digest, HashChain, Incarnation, Index, LogPosition, Term};

use crate::disk::SimDisk;
use crate::sample::Seeds;

const PEER: Incarnation = Incarnation(7);
const SEEDS: Seeds = Seeds { name: "STATES", sample: 10, whole: 60 };
/// Its first process dies between renaming the database and syncing the directory, and the second loses power.
const UNSYNCED_RENAME_SEED: u64 = 641_757_217;
const PROCESSES: usize = 6;

fn open(disk: &SimDisk) -> Result<StorageEngine, StoreError> {
    let options = StoreOptions {
        log_dir: "/node/log".into(),
        snapshot_dir: "/node/snapshots".into(),
        node: "127.0.0.1:7400".parse().expect("an address"),
        cache_bytes: 64 << 10,
        max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
        snapshot_backup_count: 0,
    };
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    StorageEngine::open(disk, &options, PurgeLimits::default()).map(|(engine, _)| engine)
}

fn header(index: u64) -> SnapshotHeader {
    let position = LogPosition::new(Term(1), Index(index));
    let meta = SnapshotMeta { position, time_ms: index, configuration: Configuration::default() };
    SnapshotHeader {
        cluster: ClusterId(1),
        meta,
        backend: Digest::default(),
        chain: HashChain(index.into()),
        host: Bytes::new(),
    }
}

/// Creates a service with the state of `checkpoint`.
fn service(checkpoint: Option<&Arc<Checkpoint>>) -> Service {
    let factory = ServiceFactory::new(Arc::new(Seats::default()), 1 << 30);
    let state = checkpoint.map(|checkpoint| State::of_base(Arc::clone(checkpoint) as Arc<dyn Base>).unwrap());
    factory.start(Bytes::new(), state.unwrap_or_default())
}

fn state(service: &mut Service) -> &mut State {
    service.state_mut()
}

fn contents(service: &mut Service) -> Vec<u8> {
    let mut contents = Vec::new();
    let mut sink = |chunk: Bytes| {
        contents.extend_from_slice(&chunk);
        Ok(())
    };
    service.snapshot(1 << 16, &mut sink).unwrap();
    contents
}

/// Adds names, and changes and deletes other keys.
fn change(service: &mut Service, index: u64, rng: &mut ChaCha8Rng) {
    let text = |text: String| Value::String(text);
    for step in 0..rng.random_range(1..40) {
        let at = Moment { index: index * 1_000 + step, time_ms: 0 };
        let event = text(rng.random_range(0..9).to_string());
        let (function, arguments) = match rng.random_range(0..4) {
            0 => ("set-capacity", vec![event, Value::U32(rng.random_range(0..9))]),
            1 => ("hold", vec![event, Value::U32(0)]),
            2 => ("confirm", vec![Value::U64((at.index).saturating_sub(rng.random_range(1..5)))]),
            _ => ("present", vec![text("x".repeat(rng.random_range(1..900)))]),
        };
        let data = Seats::default().call(function, &arguments);
        service.apply(&[BackendCommand { at, session: None, caller: None, data }]).unwrap();
    }
}

/// The states that the database may contain: the last committed one, or the one whose commit was interrupted.
#[derive(Default)]
struct Expected {
    committed: Option<(u64, Vec<u8>)>,
    in_doubt: Option<(u64, Vec<u8>)>,
}

impl Expected {
    fn find(&mut self, snapshots: &Snapshots) -> Result<Option<Arc<Checkpoint>>, StoreError> {
        let mut found = None;
        for expected in [self.in_doubt.take(), self.committed.take()].into_iter().flatten() {
            if let Some(checkpoint) = snapshots.checkpoint(PEER, header(expected.0).meta.position)? {
                assert_eq!(checkpoint.header(), &header(expected.0));
                assert!(contents(&mut service(Some(&checkpoint))) == expected.1, "entry {}", expected.0);
                found = Some(checkpoint);
                self.committed = Some(expected);
                break;
            }
        }
        Ok(found)
    }
}

/// Simulates one process, which commits a few times or until the disk fails.
fn run(disk: &SimDisk, expected: &mut Expected, next: &mut u64, rng: &mut ChaCha8Rng) -> Result<(), StoreError> {
    let engine = open(disk)?;
    let snapshots = engine.snapshots();
    // Keep the previous expectation if the disk fails now.
    let before = (expected.committed.clone(), expected.in_doubt.clone());
    let mut checkpoint = expected.find(&snapshots).inspect_err(|_| {
        (expected.committed, expected.in_doubt) = before.clone();
    })?;
    assert!(checkpoint.is_some() || before.0.is_none(), "a committed state is gone");
    let mut service = service(checkpoint.as_ref());
    for _ in 0..rng.random_range(1..6) {
        *next += 1;
        change(&mut service, *next, rng);
        let contents = contents(&mut service);
        let state = state(&mut service);
        assert!(state.freeze());
        expected.in_doubt = Some((*next, contents));
        let committed = match &checkpoint {
            Some(checkpoint) => checkpoint.commit(state, &header(*next), &RequestIdChanges::default())?,
            None => {
                let mut loader = snapshots.load_state(PEER)?;
                loader.insert_frozen(state)?;
                loader.finish(&header(*next))?
            }
        };
        expected.committed = expected.in_doubt.take();
        let committed = Arc::new(committed);
        state.committed(Arc::clone(&committed) as Arc<dyn Base>);
        checkpoint = Some(committed);
    }
    Ok(())
}

#[test]
fn a_crash_leaves_a_whole_checkpoint() {
    let (mut interrupted, mut adopted) = (0, 0);
    for seed in SEEDS.range().chain([UNSYNCED_RENAME_SEED]) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let disk = SimDisk::new(seed);
        let mut engine = open(&disk).unwrap();
        let bootstrap = Write::bootstrap(Configuration::default(), 0);
        engine.commit(vec![Operation::Create { incarnation: PEER, record: Bytes::new(), bootstrap }]).unwrap();
        engine.close();
        let (mut expected, mut next) = (Expected::default(), 1);
        for _ in 0..PROCESSES {
            match rng.random_range(0..3) {
                0 => disk.fail_sync_after(rng.random_range(0..60)),
                1 => disk.cut_after(rng.random_range(0..300)),
                _ => {}
            }
            let result = run(&disk, &mut expected, &mut next, &mut rng);
            let has_disk_failed = disk.went_off_at().is_some() || disk.has_failed_sync();
            assert!(result.is_ok() || has_disk_failed, "{result:?}");
            interrupted += u32::from(expected.in_doubt.is_some());
            if rng.random() { disk.cut() } else { disk.kill() }
        }
        let in_doubt = expected.in_doubt.as_ref().map(|(index, _)| *index);
        run(&disk, &mut expected, &mut next, &mut rng).unwrap();
        adopted += u32::from(in_doubt.is_some());
    }

    let missing = [(interrupted <= 20).then_some("interrupted checkpoints"), (adopted == 0).then_some("adopted ones")];
    SEEDS.check_coverage(missing.into_iter().flatten());
}

//! A disk that is full and later has space again, and one that fails.

use std::ffi::OsString;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redb::{BackendError, StorageBackend};

use super::states::{change, load};
use super::*;
use crate::feature_level::FeatureLevel;
use crate::machine::{Budget, Command, Genesis, Machine, NoOtherBackends, Rulings};
use crate::service::testing::Seats;
use crate::service::{Base, Change, ServiceFactory, State};
use crate::settings::Settings;

/// The machine's disk, with switches that make it full and that make syncs of the database fail.
#[derive(Clone, Debug, Default)]
struct SwitchedDisk {
    is_full: Arc<AtomicBool>,
    /// Files cannot grow, but their existing space can be written.
    is_short: Arc<AtomicBool>,
    is_broken: Arc<AtomicBool>,
    /// How often it was found full.
    refusals: Arc<AtomicU64>,
}

impl SwitchedDisk {
    fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::SeqCst);
    }

    fn check(&self) -> io::Result<()> {
        if !self.is_full.load(Ordering::SeqCst) {
            return Ok(());
        }
        self.refusals.fetch_add(1, Ordering::SeqCst);
        Err(io::ErrorKind::StorageFull.into())
    }
}

impl Disk for SwitchedDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.check()?;
        SystemDisk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        SystemDisk.open(path)
    }

    fn resume(&self, path: &Path, size_bytes: u64) -> io::Result<Box<dyn DiskFile>> {
        self.check()?;
        SystemDisk.resume(path, size_bytes)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        SystemDisk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        SystemDisk.remove_file(path)
    }

    fn is_dir(&self, path: &Path) -> bool {
        SystemDisk.is_dir(path)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        SystemDisk.create_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        SystemDisk.remove_dir(dir)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        SystemDisk.names(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        SystemDisk.sync_dir(dir)
    }

    fn open_storage(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        let is_database = path.ends_with("log.redb");
        Ok(Box::new(SwitchedStorage { disk: self.clone(), storage: SystemDisk.open_storage(path)?, is_database }))
    }

    fn drop_cache(&self, path: &Path) -> io::Result<()> {
        SystemDisk.drop_cache(path)
    }

    fn read_uncached(&self, path: &Path, out: &mut [u8]) -> io::Result<usize> {
        SystemDisk.read_uncached(path, out)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        if self.check().is_ok() { SystemDisk.free_bytes(dir) } else { Ok(0) }
    }
}

#[derive(Debug)]
struct SwitchedStorage {
    disk: SwitchedDisk,
    storage: Box<dyn StorageBackend>,
    is_database: bool,
}

impl StorageBackend for SwitchedStorage {
    fn len(&self) -> Result<u64, BackendError> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.storage.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.disk.check()?;
        let grows = len > self.storage.len()?;
        if grows && self.disk.is_short.load(Ordering::SeqCst) {
            return Err(BackendError::Io(io::ErrorKind::StorageFull.into()));
        }
        self.storage.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let is_broken = self.is_database && self.disk.is_broken.load(Ordering::SeqCst);
        if is_broken { Err(io::Error::other("broken").into()) } else { self.storage.sync_data() }
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.disk.check()?;
        self.storage.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.storage.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.storage.try_lock_range(start, end)
    }
}

/// A store on such a disk, with one peer, and with a cache so small that reads go to the disk.
fn bench() -> (Bench, SwitchedDisk, Incarnation) {
    bench_with(PurgeLimits::default())
}

fn bench_with(limits: PurgeLimits) -> (Bench, SwitchedDisk, Incarnation) {
    let disk = SwitchedDisk::default();
    let dir = TempDir::new().unwrap();
    let (sender, events) = channel();
    let options = StoreOptions { cache_bytes: 0, ..options(&dir) };
    let (store, peers) = Store::open_on(Arc::new(disk.clone()), options, Box::new(TestSink(sender)), limits).unwrap();
    let bench = Bench { dir, limits, store, peers, events };
    let peer = bench.create(1);
    bench.write(peer, append(2, 100, 1000));
    (bench, disk, peer)
}

fn wait_exhausted(bench: &Bench) {
    let deadline = std::time::Instant::now() + MAX_WAIT;
    while !bench.store.space().unwrap().is_exhausted {
        assert!(std::time::Instant::now() < deadline, "no write waits for space");
        thread::yield_now();
    }
}

#[test]
fn a_write_waits_for_space_while_reads_continue() {
    let (bench, disk, peer) = bench();
    assert!(bench.store.space().unwrap().free_bytes > 0);
    disk.set_full(true);
    bench.store.write(peer, append(101, 101, 1000));
    bench.store.write(peer, append(102, 102, 1000));
    wait_exhausted(&bench);
    assert_eq!(bench.store.space().unwrap().free_bytes, 0);
    for index in 2..=100 {
        assert_eq!(bench.read(peer, index, index).unwrap(), append(index, index, 1000).entries);
    }
    assert!(bench.events.try_recv().is_err(), "nothing is acknowledged without space");
    disk.set_full(false);
    bench.wait(Completion::Written(peer, WriteToken(102)));
    assert!(!bench.store.space().unwrap().is_exhausted);
    let bench = bench.reopened();
    assert_eq!(bench.read(peer, 101, 102).unwrap(), append(101, 102, 1000).entries);
}

#[test]
fn a_database_that_fails_stops_the_store_immediately_and_nothing_acknowledged_is_lost() {
    // The fifth batch starts a flush of the earlier ones.
    let (bench, disk, peer) = bench_with(PurgeLimits { every_batches: 4, ..PurgeLimits::default() });
    bench.write(peer, append(101, 101, 10));
    bench.write(peer, append(102, 102, 10));
    disk.is_broken.store(true, Ordering::SeqCst);
    bench.write(peer, append(103, 103, 10));
    let failed = bench.wait_failed();
    assert!(matches!(failed, StoreError::Database { .. }), "{failed}");
    let bench = bench.reopened();
    assert_eq!(bench.peers[0].restored.last, Index(103));
    assert_eq!(bench.read(peer, 101, 103).unwrap(), append(101, 103, 10).entries);
}

#[test]
fn a_store_on_a_full_disk_closes_without_losing_acknowledged_writes() {
    let (bench, disk, peer) = bench();
    disk.set_full(true);
    bench.store.write(peer, append(101, 101, 1000));
    wait_exhausted(&bench);
    bench.store.clone().close();
    assert!(matches!(bench.wait_failed(), StoreError::DiskFull { .. }));
    let bench = bench.reopened();
    assert_eq!(bench.peers[0].restored.last, Index(100));
}

#[cfg(target_os = "linux")]
#[test]
fn on_linux_a_file_system_without_a_size_is_not_full() {
    assert!(SystemDisk.free_bytes(Path::new("/proc")).unwrap() > 0);
}

#[cfg(unix)]
#[test]
fn all_blocks_of_the_wal_are_allocated_from_the_start() {
    use std::os::unix::fs::MetadataExt as _;
    let bench = Bench::new();
    let file = std::fs::metadata(options(&bench.dir).log_dir.join("log.ahead")).unwrap();
    // `blocks` counts sectors of 512 bytes.
    assert!(file.blocks() * 512 >= file.len(), "{} sectors for {} bytes", file.blocks(), file.len());
}

#[test]
fn writing_files_to_a_full_disk_is_an_error_and_leaves_nothing() {
    let (bench, disk, peer) = bench();
    disk.set_full(true);
    let refused = bench.store.snapshots().create(peer, &header(snapshot_meta(1, 1))).unwrap_err();
    assert!(matches!(refused, StoreError::DiskFull { .. }), "{refused}");
    let refused = bench.store.components().put(Digest::of(b"one"), b"one").unwrap_err();
    assert!(refused.to_string().contains("make room"), "{refused}");
    disk.set_full(false);
    assert_eq!(bench.store.components().list().unwrap(), []);
}

#[test]
fn a_store_that_was_killed_on_a_full_disk_opens_reads_and_writes() {
    let (bench, disk, peer) = bench();
    // More than the database has space for.
    bench.write(peer, append(101, 101, 200_000));
    bench.write(peer, append(102, 102, 200_000));
    let dir = TempDir::new().unwrap();
    super::check::copy(bench.dir.path(), dir.path());
    disk.is_short.store(true, Ordering::SeqCst);
    let (sender, events) = channel();
    let (store, peers) =
        Store::open_on(Arc::new(disk.clone()), options(&dir), Box::new(TestSink(sender)), bench.limits).unwrap();
    let bench = Bench { dir, limits: bench.limits, store, peers, events };
    assert_eq!(bench.read(peer, 2, 102).unwrap().len(), 101);
    bench.write(peer, append(103, 103, 1000));
    disk.is_short.store(false, Ordering::SeqCst);
    (104..108).for_each(|index| bench.write(peer, append(index, index, 250_000)));
    assert_eq!(bench.reopened().read(peer, 2, 107).unwrap().len(), 106);
}

#[test]
fn opening_a_store_on_a_full_disk_is_an_error() {
    let (bench, disk, _) = bench();
    let (dir, limits) = bench.closed();
    disk.set_full(true);
    let sink = Box::new(TestSink(channel().0));
    let refused = Store::open_on(Arc::new(disk.clone()), options(&dir), sink, limits).err().unwrap();
    assert!(matches!(refused, StoreError::DiskFull { .. }), "{refused}");
    disk.set_full(false);
    assert_eq!(Bench::at(dir, limits).peers[0].restored.last, Index(100));
}

#[test]
fn a_temporary_database_waits_for_space_and_is_removed_after_its_last_reader() {
    let (bench, disk, peer) = bench();
    let checkpoint = load(&bench.store.snapshots(), peer, &mut State::default());
    let has_temporary_file = || {
        let mut files = std::fs::read_dir(options(&bench.dir).snapshot_dir).unwrap();
        files.any(|file| file.unwrap().path().extension().is_some_and(|extension| extension == "tmp"))
    };

    let mut scratch = checkpoint.scratch().unwrap().unwrap();
    disk.set_full(true);
    let entries = thread::scope(|scope| {
        let writing = scope.spawn(|| scratch.write(&mut [Change::Put("key".into(), "value".into())].into_iter()));
        while disk.refusals.load(Ordering::SeqCst) < 2 {
            assert!(!writing.is_finished(), "it does not wait");
            thread::yield_now();
        }
        disk.set_full(false);
        writing.join().unwrap().unwrap()
    });

    drop(scratch);
    assert_eq!((entries.get(b"key"), checkpoint.get(b"key")), (Ok(Some("value".into())), Ok(None)));
    assert!(has_temporary_file());

    drop(entries);
    let dropped = std::time::Instant::now();
    while has_temporary_file() {
        assert!(dropped.elapsed().as_secs() < 60, "the file stays");
        thread::yield_now();
    }
}

#[test]
fn request_ids_need_room_for_their_commit() {
    let component = Digest::of(b"seats");
    let config = Bytes::new();
    let settings = Settings::default();
    let factory = crate::machine::Factory::Service(ServiceFactory::new(Arc::new(Seats::default()), 1 << 30));
    let mut machine = Machine::start(Genesis { cluster: ClusterId(7), component, config, settings }, &factory).unwrap();
    let write = Command::WriteOnce { identity: "ann".to_owned(), id: "1".to_owned(), data: Bytes::new() };
    for (index, command) in (1..).zip([Command::RaiseLevel { level: FeatureLevel::REQUEST_ID_ROWS }, write]) {
        let entry = Entry { term: Term(1), index: Index(index), time_ms: 0, payload: Payload::Data(command.encode()) };
        let rulings = Rulings { budget: Budget::Unlimited, rulings: Vec::new() };
        machine.apply(&[entry], &rulings, &mut NoOtherBackends).unwrap();
    }
    let (bench, disk, peer) = bench();
    let mut state = State::default();
    let checkpoint = load(&bench.store.snapshots(), peer, &mut state);
    disk.set_full(true);
    checkpoint.check_room(&state, &RequestIdChanges::default()).unwrap();
    let refused = checkpoint.check_room(&state, &machine.split_host_part(Index::ZERO).1);
    assert!(matches!(refused, Err(StoreError::DiskFull { .. })), "{refused:?}");
    disk.set_full(false);
}

#[test]
fn a_commit_of_a_state_waits_for_space_while_reads_continue() {
    for is_cancelled in [false, true] {
        let (bench, disk, peer) = bench();
        let snapshots = bench.store.snapshots();
        let fill = |state, byte| {
            change(state, |call| (0..=255).for_each(|n| call.put([n], vec![byte; 2_000].into()).unwrap()))
        };
        let mut state = fill(State::default(), 1);
        let first = load(&snapshots, peer, &mut state);
        let mut state = fill(state, 2);
        state.freeze();

        disk.set_full(true);
        let committed = thread::scope(|scope| {
            let committing =
                scope.spawn(|| first.commit(&state, &header(snapshot_meta(1, 2)), &RequestIdChanges::default()));
            while disk.refusals.load(Ordering::SeqCst) < 2 {
                assert!(!committing.is_finished(), "it does not wait");
                thread::yield_now();
            }
            assert!(snapshots.is_waiting_for_space(peer));
            SnapshotReader::of_checkpoint(Arc::clone(&first)).verify().unwrap();
            if is_cancelled {
                snapshots.cancel_waiting_commits()
            } else {
                disk.set_full(false)
            }
            committing.join().unwrap()
        });

        assert!(!snapshots.is_waiting_for_space(peer));
        match committed {
            Ok(next) if !is_cancelled => SnapshotReader::of_checkpoint(Arc::new(next)).verify().unwrap(),
            Err(StoreError::Io { .. }) if is_cancelled => assert!(first.damage().is_some()),
            other => panic!("{other:?}"),
        }
    }
}

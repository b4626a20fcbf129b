use tempfile::TempDir;

use super::*;
use crate::machine::{Command, NoOtherBackends, Rulings, SessionTerms};
use crate::machine::{HostPart, SnapshotHead, issued_at_most};
use crate::raft::{Entry, LogRead, Payload};
use crate::settings::Settings;
use crate::store::{BackupLog, BackupSource, Completion, DurableSink, ReplayNotes, Store, StoreOptions};
use crate::types::{HashChain, LogPosition, SessionId, Term};
use crate::wasm::Wasm;

const COUNTER: &[u8] = include_bytes!("../../../../guests/dist/counter.wasm");
const OLD_PEER: Incarnation = Incarnation(1);
const NEW_PEER: Incarnation = Incarnation(2);
/// The index of the last entry in the snapshot.
const SNAPSHOT: usize = 3;

struct Ignore;

impl DurableSink for Ignore {
    fn durable(&mut self, _completions: Vec<Completion>) {}
    fn failed(&mut self, error: StoreError) {
        panic!("{error}");
    }
}

/// The log of the old cluster.
struct TestLog(Vec<Entry>);

impl BackupLog for TestLog {
    fn entries(&self, _: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        Ok(self.0.iter().filter(|entry| (read.from..=read.to).contains(&entry.index)).cloned().collect())
    }

    fn component(&self, _: Digest) -> Result<Bytes, StoreError> {
        Ok(Bytes::from_static(COUNTER))
    }
}

/// A log with a session that increments the counter before and after the snapshot, and writes without a session.
fn log() -> Vec<Entry> {
    let (session, identity) = (SessionId(1), "alice".to_owned());
    let add = |seq, data: &'static str| Command::SessionWrite {
        session,
        seq,
        acked_up_to: 0,
        is_ephemeral: false,
        data: Bytes::from_static(data.as_bytes()),
    };
    let commands = [
        Command::OpenSession(SessionTerms { identity, secret: Digest::of(b"secret"), timeout_ms: 10_000 }),
        add(1, "10"),
        Command::Write { data: Bytes::from_static(b"5") },
        add(2, "7"),
        // A retry, which is answered from the session's stored replies.
        add(1, "10"),
        Command::Write { data: Bytes::from_static(b"no number") },
    ];
    let entry = |(number, command): (usize, &Command)| Entry {
        term: Term(4),
        index: Index(number as u64 + 1),
        time_ms: 1_000 + number as u64,
        payload: Payload::Data(command.encode()),
    };
    commands.iter().enumerate().map(entry).collect()
}

struct Fixture {
    store: Store,
    registry: Arc<ComponentRegistry>,
    genesis: Genesis,
    /// The machine of the old cluster.
    old: Machine,
    restoration: Restoration,
    /// Declared last, so that it is dropped last.
    _dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let options = StoreOptions {
            log_dir: dir.path().join("log"),
            snapshot_dir: dir.path().join("snapshots"),
            node: "127.0.0.1:7400".parse().unwrap(),
            cache_bytes: 1 << 20,
            max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
            snapshot_backup_count: 0,
        };
        let (store, _) = Store::open(options, Box::new(Ignore)).unwrap();
        let wasm = Wasm::in_process(&dir.path().join("compiled")).unwrap();
        let registry = Arc::new(ComponentRegistry::new(wasm, store.components()));
        let component = Digest::of(COUNTER);
        let genesis = Genesis { cluster: ClusterId(1), component, config: Bytes::new(), settings: Settings::default() };
        let factory = registry.prepare(&genesis, &Bytes::from_static(COUNTER)).unwrap();
        let mut old = Machine::start(genesis.clone(), &factory).unwrap();
        let log = log();
        apply_to(&mut old, &log[..SNAPSHOT]);
        let meta =
            SnapshotMeta { position: old.applied(), time_ms: old.time_ms(), configuration: Configuration::default() };
        let writer = store.snapshots().create(OLD_PEER, &snapshot_header(&old, &meta)).unwrap();
        write_machine(&mut old, writer, &|| {}).unwrap();
        apply_to(&mut old, &log[SNAPSHOT..]);
        let restoration = Restoration {
            registry: Arc::clone(&registry),
            snapshots: store.snapshots(),
            min_free_bytes: 0,
            cluster: RestoredId::Given(ClusterId(2)),
            first: NEW_PEER,
            configuration: Configuration::of([(NEW_PEER, "kv@h:1".parse().unwrap())].into()),
            changes: Vec::new(),
            now_ms: 2_000,
            budget: Budget::Unlimited,
        };
        Self { store, registry, genesis, old, restoration, _dir: dir }
    }

    /// Creates a backup that claims this hash chain.
    fn backup(&self, chain: HashChain, with_snapshot: bool) -> Vec<u8> {
        self.backup_with(Some(chain), ReplayNotes::default(), with_snapshot)
    }

    fn backup_with(&self, chain: Option<HashChain>, notes: ReplayNotes, with_snapshot: bool) -> Vec<u8> {
        let log = log();
        let header = BackupHeader {
            peer: None,
            made_ms: 0,
            members: Vec::new(),
            genesis: self.genesis.clone(),
            component: self.genesis.component,
            position: self.old.applied(),
            chain,
            sessions: None,
            notes,
            size_hint_bytes: 0,
        };
        let at = LogPosition::new(Term(4), Index(SNAPSHOT as u64));
        let snapshot = with_snapshot.then(|| self.store.snapshots().open(OLD_PEER, at).unwrap());
        let mut backup = Vec::new();
        let source = BackupSource { header, incarnation: OLD_PEER, snapshot, log: &TestLog(log) };
        let mut sink = |chunk: Bytes| {
            backup.extend(chunk);
            Ok(())
        };
        source.write(&mut sink).unwrap();
        backup
    }

    fn restore(&self, backup: &[u8]) -> Result<RestoredCluster, RestorationError> {
        let mut upload = Some(Bytes::copy_from_slice(backup));
        self.restoration.run(|| upload.take())
    }
}

/// The position of the new cluster's snapshot.
fn first_position() -> LogPosition {
    LogPosition::new(Term(4), Index(issued_at_most(6, 0, 2_000)))
}

fn apply_to(machine: &mut Machine, entries: &[Entry]) {
    let rulings = Rulings { budget: Budget::Unlimited, rulings: Vec::new() };
    machine.apply(entries, &rulings, &mut NoOtherBackends).unwrap();
}

#[test]
fn a_new_cluster_continues_with_the_state_and_the_hash_chain_of_the_old_one() {
    let mut fixture = Fixture::new();
    for with_snapshot in [true, false] {
        let restored = fixture.restore(&fixture.backup(fixture.old.chain(), with_snapshot)).unwrap();
        assert_eq!((restored.meta.position, restored.genesis.cluster), (first_position(), ClusterId(2)));
        let mut snapshot = fixture.store.snapshots().open(NEW_PEER, restored.meta.position).unwrap();
        let SnapshotHeader { cluster, meta, backend, chain, host } = snapshot.header().clone();
        assert_eq!((cluster, &meta, chain), (ClusterId(2), &restored.meta, fixture.old.chain()));
        let mut expected = fixture.old.encode_host_part().to_vec();
        let secret = fixture.old.sessions()[0].1.secret.0;
        let at = expected.windows(secret.len()).position(|bytes| bytes == secret).unwrap();
        expected[at..][..secret.len()].fill(0);
        assert_eq!(host, expected, "sessions without their secrets, access list and settings");
        let head = SnapshotHead { meta, cluster, backend, chain, host: HostPart::decode(&host).unwrap() };
        let factory = fixture.registry.prepare(&restored.genesis, &restored.component).unwrap();
        let mut new = Machine::restore(head, &factory, &mut || snapshot.next().map_err(|e| e.to_string())).unwrap();
        assert_eq!(new.query(b"null").unwrap(), fixture.old.query(b"null").unwrap());
        fixture.store.snapshots().remove(NEW_PEER).unwrap();
    }
}

#[test]
fn a_record_before_the_end_of_the_log_is_checked_at_its_entry() {
    let fixture = Fixture::new();
    let factory = fixture.registry.prepare(&fixture.genesis, &Bytes::from_static(COUNTER)).unwrap();
    let mut recording = Machine::start(fixture.genesis.clone(), &factory).unwrap();
    apply_to(&mut recording, &log()[..4]);
    let restore = |at| {
        let recorded = Some((Index(at), recording.chain()));
        let notes = ReplayNotes { engine: Some("the former engine".to_owned()), recorded, ..ReplayNotes::default() };
        fixture.restore(&fixture.backup_with(None, notes, true))
    };

    let wrong = restore(5).err().expect("that is the chain of another entry").to_string();
    assert!(wrong.contains("at entry 5") && wrong.contains("is from the former engine"), "{wrong}");
    assert!(matches!(restore(7), Err(RestorationError::Backup(BackupError::Damaged(_)))));

    let position = restore(4).unwrap().meta.position;
    assert_eq!(fixture.store.snapshots().open(NEW_PEER, position).unwrap().header().chain, fixture.old.chain());
}

#[test]
fn a_diverged_state_or_a_truncated_backup_leaves_no_snapshot() {
    let fixture = Fixture::new();
    let wrong = fixture.restore(&fixture.backup(HashChain(1), true)).err().expect("another chain");
    assert!(matches!(wrong, RestorationError::Diverged(Contradiction { at: Index(6), engine: None })), "{wrong}");
    let backup = fixture.backup(fixture.old.chain(), true);
    for length in [0, 100, backup.len() / 2, backup.len() - 1] {
        let cut = fixture.restore(&backup[..length]).err().expect("a part is missing");
        assert!(matches!(cut, RestorationError::Backup(BackupError::CutShort)), "{length}: {cut}");
    }
    let altered = [&backup[..backup.len() - 5], b"12345"].concat();
    assert!(matches!(fixture.restore(&altered), Err(RestorationError::Backup(BackupError::Damaged(_)))));
    assert!(fixture.store.snapshots().open(NEW_PEER, first_position()).is_err());
}

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::encoder::BackupEncoder;
use super::*;
use crate::machine::Ruling;
use crate::protocol::{BackendFault, GuestFault};
use crate::raft::{Configuration, LogRead, Payload, SnapshotMeta, Upgrade};
use crate::settings::Settings;
use crate::store::snapshot::format::SnapshotEncoder;
use crate::store::{MAX_BLOCK_BYTES, SnapshotReader};
use crate::types::{ClusterId, Incarnation, Term};

const OLD: &[u8] = b"the old component";
const NEW: &[u8] = b"the new component";
const PEER: Incarnation = Incarnation(5);

/// A log in memory, which returns two entries at a time.
struct TestLog(Vec<Entry>);

impl BackupLog for TestLog {
    fn entries(&self, peer: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        assert_eq!(peer, PEER);
        let wanted = self.0.iter().filter(|entry| (read.from..=read.to).contains(&entry.index));
        Ok(wanted.take(2).cloned().collect())
    }

    fn component(&self, digest: Digest) -> Result<Bytes, StoreError> {
        let found = [OLD, NEW].into_iter().find(|component| Digest::of(component) == digest);
        found.map(Bytes::from_static).ok_or(StoreError::ComponentMissing { path: PathBuf::new() })
    }
}

fn entry(index: u64, payload: Payload) -> Entry {
    Entry { term: Term(2), index: Index(index), time_ms: 1_000 + index, payload }
}

/// Entries 1 to 9. Entry 7 upgrades the backend. Entry 8 was skipped, and its component is missing.
fn log() -> Vec<Entry> {
    let upgrade = |to| Payload::Upgrade(Upgrade { from: Digest::of(OLD), to, migration: None }.into());
    (1..=9)
        .map(|index| match index {
            7 => entry(index, upgrade(Digest::of(NEW))),
            8 => entry(index, upgrade(Digest::of(b"a missing component"))),
            index => entry(index, Payload::Data(vec![index as u8; 20].into())),
        })
        .collect()
}

fn header(end: u64) -> BackupHeader {
    let peer: PeerId = "kv@h:1".parse().unwrap();
    let fault = BackendFault { kind: GuestFault::BrokenContract, message: "why".to_owned() };
    BackupHeader {
        peer: Some(peer.clone()),
        made_ms: 5_000,
        members: vec![peer],
        genesis: Genesis {
            cluster: ClusterId(7),
            component: Digest::of(OLD),
            config: Bytes::from_static(b"config"),
            settings: Settings { min_log_percent: 50, ..Settings::default() },
        },
        component: Digest::of(NEW),
        position: LogPosition::new(Term(2), Index(end)),
        chain: Some(HashChain(77)),
        sessions: Some(3),
        notes: ReplayNotes::of(vec![(Index(6), Ruling::Keep), (Index(8), Ruling::Skip(fault))]),
        size_hint_bytes: 0,
    }
}

fn snapshot_header(at: u64) -> SnapshotHeader {
    let position = LogPosition::new(Term(2), Index(at));
    SnapshotHeader {
        cluster: ClusterId(7),
        meta: SnapshotMeta { position, time_ms: 1_000 + at, configuration: Configuration::default() },
        backend: Digest::of(OLD),
        chain: HashChain(5),
        host: Bytes::from_static(b"host"),
    }
}

/// Writes a snapshot of `blocks` outside a node's directory.
fn snapshot(directory: &Path, at: u64, blocks: &[&[u8]]) -> SnapshotReader {
    let mut encoder = SnapshotEncoder::default();
    let header = codec::encode(&snapshot_header(at));
    let mut file = [&encoder.start(&header).unwrap()[..], &header].concat();
    for block in blocks {
        file.extend(encoder.block(block));
        file.extend(*block);
    }
    file.extend(encoder.end());
    let path = directory.join("copy");
    std::fs::write(&path, file).unwrap();
    SnapshotReader::open_copy(&path).unwrap().expect("it is a snapshot")
}

fn write(end: u64, snapshot: Option<SnapshotReader>) -> Vec<Bytes> {
    let source = BackupSource { header: header(end), incarnation: PEER, snapshot, log: &TestLog(log()) };
    let mut chunks = Vec::new();
    source
        .write(&mut |chunk| {
            chunks.push(chunk);
            Ok(())
        })
        .unwrap();
    chunks
}

/// A backup of a snapshot at entry 5 and of the log up to entry 9.
fn small_backup() -> Vec<u8> {
    let directory = TempDir::new().unwrap();
    write(9, Some(snapshot(directory.path(), 5, &[b"state", b"more"]))).concat()
}

/// Reads a backup that arrives in pieces of `piece_bytes`.
fn read(backup: &[u8], piece_bytes: usize) -> Result<Vec<BackupPart>, BackupError> {
    let mut pieces = backup.chunks(piece_bytes);
    let mut reader = BackupReader::new(|| Ok(pieces.next().map(Bytes::copy_from_slice)));
    let mut parts = Vec::new();
    while let Some(part) = reader.next()? {
        parts.push(part);
    }
    Ok(parts)
}

/// Encodes any parts, and an end.
fn encode(parts: &[BackupPart]) -> Vec<u8> {
    let mut backup = Vec::new();
    let mut sink = |chunk: Bytes| {
        backup.extend(chunk);
        Ok(())
    };
    let mut encoder = BackupEncoder::begin(&mut sink);
    parts.iter().for_each(|part| encoder.add(part).unwrap());
    encoder.finish().unwrap();
    backup
}

fn component(bytes: &'static [u8]) -> BackupPart {
    BackupPart::Component(Bytes::from_static(bytes))
}

fn state(bytes: &'static [u8]) -> BackupPart {
    BackupPart::State(Bytes::from_static(bytes))
}

#[test]
fn a_backup_has_the_snapshot_and_the_log_behind_it_and_their_components() {
    let backup = small_backup();
    let log = log();
    let size_hint_bytes = match read(&backup, backup.len()).unwrap().remove(0) {
        BackupPart::Header(header) => header.size_hint_bytes,
        part => panic!("{part:?}"),
    };
    assert!((10..backup.len() as u64).contains(&size_hint_bytes), "{size_hint_bytes}");

    let expected = [
        BackupPart::Header(BackupHeader { size_hint_bytes, ..header(9) }.into()),
        component(OLD),
        BackupPart::Snapshot(snapshot_header(5).into()),
        state(b"state"),
        state(b"more"),
        component(NEW),
        BackupPart::Entries(log[5..7].to_vec()),
        BackupPart::Entries(log[7..].to_vec()),
        BackupPart::End,
    ];
    for piece_bytes in [1, 7, backup.len()] {
        assert_eq!(read(&backup, piece_bytes).unwrap(), expected);
    }
}

#[test]
fn a_young_cluster_has_only_a_log_and_a_quiet_one_only_a_snapshot() {
    let parts = read(&write(3, None).concat(), 100).unwrap();
    assert_eq!(parts[1], component(OLD));
    assert_eq!(parts[2..4], [BackupPart::Entries(log()[..2].to_vec()), BackupPart::Entries(log()[2..3].to_vec())]);
    let directory = TempDir::new().unwrap();
    let parts = read(&write(9, Some(snapshot(directory.path(), 9, &[b"state"]))).concat(), 100).unwrap();
    assert_eq!(parts[3..], [state(b"state"), BackupPart::End]);
}

#[test]
fn a_large_state_passes_in_chunks_that_fit_a_frame() {
    let directory = TempDir::new().unwrap();
    let block = vec![7; MAX_BLOCK_BYTES];
    let chunks = write(5, Some(snapshot(directory.path(), 5, &[&block[..]; 9])));
    assert!(chunks.len() > 4 && chunks.iter().all(|chunk| chunk.len() <= 512 << 10), "{}", chunks.len());
    assert_eq!(read(&chunks.concat(), 100_000).unwrap().len(), 3 + 9 + 1);
}

#[test]
fn a_backup_that_was_cut_anywhere_is_refused() {
    let backup = small_backup();
    for length in 0..backup.len() {
        assert_eq!(read(&backup[..length], 64), Err(BackupError::CutShort), "cut after {length} bytes");
    }
}

#[test]
fn a_backup_with_any_altered_byte_is_refused() {
    let backup = small_backup();
    for at in 0..backup.len() {
        for flipped in [1, 0x80] {
            let mut altered = backup.clone();
            altered[at] ^= flipped;
            let error = read(&altered, 64).expect_err("a byte was altered");
            match at {
                0..8 => assert_eq!(error, BackupError::NotABackup),
                8..START_BYTES => assert!(matches!(error, BackupError::UnknownVersion { .. }), "{error}"),
                _ => assert!(matches!(error, BackupError::Damaged(_) | BackupError::CutShort), "{at}: {error}"),
            }
        }
    }
    let longer = [&backup[..], b"x"].concat();
    assert!(matches!(read(&longer, 64), Err(BackupError::Damaged(_))));
}

#[test]
fn inconsistent_parts_are_refused_although_their_checksums_match() {
    let start = BackupPart::Header(header(9).into());
    let log = log();
    let snapshot = BackupPart::Snapshot(snapshot_header(5).into());
    let entries = |from: usize, to: usize| BackupPart::Entries(log[from - 1..to].to_vec());
    let whole = [start.clone(), component(OLD), snapshot.clone(), state(b"s"), entries(6, 9)];
    assert_eq!(read(&encode(&whole), 64).unwrap().len(), 6);

    let wrong: [&[BackupPart]; 11] = [
        &[],
        &[BackupPart::Header(header(4).into()), component(OLD), snapshot.clone()],
        &[component(OLD)],
        std::slice::from_ref(&start),
        &[start.clone(), start.clone()],
        &[start.clone(), snapshot.clone(), entries(6, 9)],
        &[start.clone(), component(OLD), state(b"s"), entries(1, 9)],
        &[start.clone(), component(OLD), entries(1, 5), snapshot.clone(), entries(6, 9)],
        &[start.clone(), component(OLD), snapshot.clone(), entries(7, 9)],
        &[start.clone(), component(OLD), snapshot.clone(), entries(6, 8)],
        &[start.clone(), component(OLD), snapshot, entries(6, 9), entries(6, 9)],
    ];
    for parts in wrong {
        assert!(matches!(read(&encode(parts), 64), Err(BackupError::Damaged(_))), "{parts:?}");
    }

    for index in [0, u64::MAX] {
        let parts = [BackupPart::Header(header(index).into()), component(OLD)];
        assert!(matches!(read(&encode(&parts), 64), Err(BackupError::Damaged(_))), "{index}");
    }
}

#[test]
fn a_source_that_fails_and_a_sink_that_is_full_end_the_backup() {
    let mut reader = BackupReader::new(|| Err("the disk has failed".to_owned()));
    assert_eq!(reader.next(), Err(BackupError::Source("the disk has failed".to_owned())));
    let source = BackupSource { header: header(3), incarnation: PEER, snapshot: None, log: &TestLog(log()) };
    let written = source.write(&mut |_| Err("full".to_owned()));
    assert!(matches!(written, Err(BackupWriteError::Sink(reason)) if reason == "full"));
}

/// If this fails, the format has changed. Then give it a new version, keep reading the old one, and add a file for the
/// new one with `UPDATE_GOLDENFILES=1`.
#[test]
fn backups_of_the_first_version_stay_readable() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/store/backup/version-1.golden");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, small_backup()).unwrap();
    }
    let golden = std::fs::read(&path).unwrap();
    assert_eq!(read(&golden, 64).unwrap(), read(&small_backup(), 64).unwrap());
    assert_eq!(golden, small_backup(), "the first version is still the one that is written");
}

#[test]
fn a_file_appears_when_it_is_complete_and_an_abandoned_one_leaves_nothing() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("backup");
    let names = || std::fs::read_dir(directory.path()).unwrap().count();
    let mut file = BackupFile::create(&path).unwrap();
    file.write(b"one").unwrap();
    assert!(!path.exists());
    drop(file);
    assert_eq!(names(), 0);
    let mut file = BackupFile::create(&path).unwrap();
    file.write(b"two").unwrap();
    file.publish().unwrap();
    assert_eq!((std::fs::read(&path).unwrap(), names()), (b"two".to_vec(), 1));
}

#[test]
fn a_file_is_hidden_from_other_users_and_stays_as_private_as_the_one_that_it_replaces() {
    use std::os::unix::fs::PermissionsExt as _;

    let directory = TempDir::new().unwrap();
    let path = directory.path().join("backup");
    let published_mode = || {
        BackupFile::create(&path).unwrap().publish().unwrap();
        std::fs::metadata(&path).unwrap().permissions().mode() & 0o777
    };
    assert_eq!(published_mode() & 0o007, 0);

    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(published_mode(), 0o600);
}

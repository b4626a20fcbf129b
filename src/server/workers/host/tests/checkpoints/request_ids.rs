//! Request IDs in the checkpoints of a service.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;

use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition};

use super::*;
use crate::feature_level::FeatureLevel;
use crate::protocol::REQUEST_ID_KEPT_MS;
use crate::server::workers::service::commit::CommitError;
use crate::store::{Scrub, SnapshotReader};

const PAGE_BYTES: usize = 4096;

fn entry(index: u64, time_ms: u64, command: &Command) -> Entry {
    Entry { term: Term(1), index: Index(index), time_ms, payload: Payload::Data(command.encode()) }
}

fn raise(peer: &TestPeer, host: &mut MachineHost, index: u64, level: FeatureLevel) {
    peer.call(host, &[entry(index, 0, &Command::RaiseLevel { level })]);
}

/// A host at entry 2.
fn host_at(peer: &TestPeer, level: FeatureLevel) -> MachineHost {
    let mut host = peer.seats_host();
    raise(peer, &mut host, 2, level);
    host
}

/// Applies calls of two clients, with request IDs and with replies of about this size.
fn write(peer: &TestPeer, host: &mut MachineHost, indexes: Range<u64>, time_ms: u64, reply_bytes: usize) {
    let data = Seats::default().call("fail", &[text(&format!("error: {}", "x".repeat(reply_bytes)))]);
    let once = |index: u64| {
        let identity = ["ann", "bob"][index as usize % 2].to_owned();
        entry(index, time_ms, &Command::WriteOnce { identity, id: index.to_string(), data: data.clone() })
    };
    let entries: Vec<_> = indexes.map(once).collect();
    peer.append(entries.clone());
    entries.into_iter().for_each(|entry| drop(host.run(apply(vec![entry]))));
}

fn checkpoint(host: &mut MachineHost) {
    let task = begin(host, host.at().0.0);
    end(host, task);
}

/// The host part of a snapshot, with all request IDs.
fn host_part(host: &MachineHost) -> Bytes {
    host.common.runner.as_ref().and_then(Runner::machine).unwrap().encode_host_part()
}

/// Restarts from a checkpoint of the current state, and also returns the version of the tables.
fn restart(peer: &TestPeer, host: MachineHost) -> (MachineHost, u8) {
    let (index, before) = (host.at().0.0, host_part(&host));
    drop(host);
    peer.wait_until_state_is_closed();
    let copy = peer.dir.path().join("copy.redb");
    fs::copy(peer.state_dir().join("state.redb"), &copy).unwrap();
    let database = redb::Database::open(copy).unwrap();
    let table = database.begin_read().unwrap().open_table(TableDefinition::<&str, &[u8]>::new("meta")).unwrap();
    let version = table.get("version").unwrap().unwrap().value()[0];
    let mut host = peer.new_host(Isolation::Separate);
    host.run(MachineJob::Start(Some(meta(index))));
    assert!(host_part(&host) == before, "the request IDs differ after a restart");
    (host, version)
}

/// The size of the header that the open checkpoint holds.
fn header_bytes(host: &MachineHost) -> usize {
    host.common.source.checkpoint.as_ref().unwrap().header().host.len()
}

#[test]
fn a_checkpoint_writes_only_the_request_ids_that_have_changed() {
    let peer = TestPeer::with_seats();
    let mut host = host_at(&peer, FeatureLevel::REQUEST_ID_ROWS);
    write(&peer, &mut host, 3..5, 0, 1_000);
    write(&peer, &mut host, 5..1_000, 1, 1_000);
    checkpoint(&mut host);
    assert!(host_part(&host).len() > 900_000 && header_bytes(&host) < 1_000);
    let read = || fs::read(peer.state_dir().join("state.redb")).unwrap();
    let before = read();

    // One is added, and two are forgotten.
    write(&peer, &mut host, 1_000..1_001, REQUEST_ID_KEPT_MS, 1_000);
    let task = begin(&mut host, 1_000);
    assert!(matches!(&task, SnapshotTask::Commit(commit) if commit.request_ids.added().count() == 1));
    end(&mut host, task);
    let mut before = before.chunks(PAGE_BYTES);
    let is_written = |page: &&[u8]| before.next().unwrap_or(&[0; PAGE_BYTES]) != *page;
    let written_bytes = read().chunks(PAGE_BYTES).filter(is_written).count() * PAGE_BYTES;
    assert!(written_bytes < 150_000, "{written_bytes}");
    restart(&peer, host);
}

#[test]
fn the_changes_of_a_failed_commit_are_in_the_next() {
    let peer = TestPeer::with_seats();
    let mut host = host_at(&peer, FeatureLevel::REQUEST_ID_ROWS);
    write(&peer, &mut host, 3..6, 0, 100);
    write(&peer, &mut host, 6..9, 1, 100);
    checkpoint(&mut host);
    write(&peer, &mut host, 9..12, REQUEST_ID_KEPT_MS, 100);
    // Simulates a full disk.
    let SnapshotTask::Commit(task) = begin(&mut host, 11) else { panic!("it is a commit") };
    let events = host.run(MachineJob::Committed(task.failed(CommitError::NotStarted("no room".to_owned()))));
    assert!(matches!(events[..], [MachineEvent::SnapshotFailed(_)]), "{events:?}");
    drop(task);

    // More are added and forgotten while the next commit runs.
    let task = begin(&mut host, 11);
    write(&peer, &mut host, 12..14, REQUEST_ID_KEPT_MS + 1, 100);
    end(&mut host, task);
    checkpoint(&mut host);
    restart(&peer, host);
}

#[test]
fn request_ids_move_from_the_header_to_rows_when_the_level_is_raised() {
    let peer = TestPeer::with_seats();
    let mut host = host_at(&peer, FeatureLevel::SERVICES);
    write(&peer, &mut host, 3..9, 0, 1_000);
    checkpoint(&mut host);
    let (mut host, version) = restart(&peer, host);
    assert_eq!((version, header_bytes(&host)), (1, host_part(&host).len()), "an older release can read it");

    raise(&peer, &mut host, 9, FeatureLevel::REQUEST_ID_ROWS);
    checkpoint(&mut host);
    let (host, version) = restart(&peer, host);
    assert!(version == 2 && header_bytes(&host) < 1_000);
}

#[test]
fn exports_and_backups_have_all_request_ids_in_their_header() {
    let leader = TestPeer::with_seats();
    let mut host = host_at(&leader, FeatureLevel::REQUEST_ID_ROWS);
    write(&leader, &mut host, 3..9, 0, 1_000);
    checkpoint(&mut host);
    let (snapshots, position) = (leader.store.snapshots(), meta(8).position);
    assert!(snapshots.export_bytes(PEER, position).unwrap() > 6_000);
    let (mut file, identity) = snapshots.open_raw(PEER, position).unwrap();
    assert_eq!(snapshots.open(PEER, position).unwrap().header().host, host_part(&host));
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).unwrap();

    let follower = TestPeer::with_seats();
    let mut restored = follower.seats_host();
    let mut receiver = follower.store.snapshots().receive(PEER, identity).unwrap();
    receiver.write(&bytes).unwrap();
    receiver.finish().unwrap();
    restored.run(MachineJob::Replica(Job::Restore(meta(8))));
    assert!(host_part(&restored) == host_part(&host) && header_bytes(&restored) < 1_000);
    drop(restart(&follower, restored));
    let offline = SnapshotReader::open_in(&follower.dir.path().join("snapshots"), PEER, position).unwrap();
    assert_eq!(offline.full_header().unwrap().host, host_part(&host));
}

#[test]
fn the_space_of_forgotten_request_ids_is_given_back() {
    let peer = TestPeer::with_seats();
    let mut host = host_at(&peer, FeatureLevel::REQUEST_ID_ROWS);
    let size_bytes = || fs::metadata(peer.state_dir().join("state.redb")).unwrap().len();
    write(&peer, &mut host, 3..23, 0, 1_000_000);
    checkpoint(&mut host);
    write(&peer, &mut host, 23..26, 1, 100);
    let inode = || fs::metadata(peer.state_dir().join("state.redb")).unwrap().ino();
    let before = inode();
    checkpoint(&mut host);
    assert!(size_bytes() > 20_000_000 && inode() == before, "a file full of request IDs is not copied");
    write(&peer, &mut host, 26..27, REQUEST_ID_KEPT_MS, 100);
    checkpoint(&mut host);
    assert!(size_bytes() < 4_000_000, "{}", size_bytes());
    restart(&peer, host);
}

#[test]
fn a_damaged_request_id_is_found_by_the_scrub_and_at_the_start() {
    find_damage(true, "a damaged entry");
    find_damage(false, "checksum of an entry");
}

fn find_damage(is_scrubbed: bool, reason: &str) {
    let peer = TestPeer::with_seats();
    let mut host = host_at(&peer, FeatureLevel::REQUEST_ID_ROWS);
    write(&peer, &mut host, 3..203, 0, 10_000);
    checkpoint(&mut host);
    drop(host);
    let snapshots = peer.store.snapshots();
    let scrub = || {
        let mut scrub = Scrub::begin(snapshots.clone()).unwrap();
        std::iter::from_fn(|| scrub.step()).collect::<Vec<_>>()
    };
    let steps_bytes = scrub();
    assert!(steps_bytes.iter().sum::<u64>() > 2_000_000 && steps_bytes.iter().all(|bytes| *bytes < 500_000));
    assert_eq!(snapshots.damage(PEER), None);

    // The page has a valid checksum.
    peer.wait_until_state_is_closed();
    let database = redb::Database::open(peer.state_dir().join("state.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    let table = TableDefinition::<&[u8], &[u8]>::new("request_ids");
    transaction.open_table(table).unwrap().insert(&b"last"[..], &b"no checksum"[..]).unwrap();
    transaction.commit().unwrap();
    drop(database);
    let checked = SnapshotReader::open_in(&peer.dir.path().join("snapshots"), PEER, meta(202).position);
    assert!(checked.unwrap().full_header().unwrap_err().to_string().contains("checksum"));
    let mut host = peer.new_host(Isolation::Separate);
    if is_scrubbed {
        scrub();
    }
    let events = host.run(MachineJob::Start(Some(meta(202))));
    assert!(matches!(&events[..], [MachineEvent::StateLost(found)] if found.contains(reason)), "{events:?}");
}

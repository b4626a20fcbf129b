//! Files of a stopped node that are changed after a disaster.

use std::fs;
use std::path::Path;

use super::*;

const NEW: Incarnation = Incarnation(99);

fn offline(dir: &TempDir) -> OfflineStore {
    let StoreOptions { log_dir, snapshot_dir, .. } = options(dir);
    OfflineStore::open(&log_dir, &snapshot_dir).unwrap()
}

fn recovery(former: Incarnation) -> PeerRecovery {
    let peer = "kv@h1:7400".parse().unwrap();
    PeerRecovery { former, new: NEW, cluster: ClusterId(7), peer, record: Bytes::from_static(b"alone") }
}

/// Copies the files of a store that is open, as they would be left by a killed process.
fn copied(from: &Path) -> TempDir {
    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            let to = to.join(entry.file_name());
            if entry.path().is_dir() { copy(&entry.path(), &to) } else { fs::copy(entry.path(), to).map(drop).unwrap() }
        }
    }
    let dir = TempDir::new().unwrap();
    copy(from, dir.path());
    dir
}

/// Two peers. The first has a snapshot, and a log that takes several batches to copy.
fn with_two_peers() -> (Bench, Incarnation, Incarnation) {
    let bench = Bench::new();
    let (former, other) = (bench.create(5), bench.create(6));
    bench.write(former, append(2, 9, 100_000));
    make_snapshot(&bench.store.snapshots(), former, snapshot_meta(1, 4), 1_000);
    let discard_through = Some(LogPosition::new(Term(1), Index(2)));
    let compacted = Write { snapshot: Some(snapshot_meta(1, 4).into()), discard_through, ..Write::new(WriteToken(10)) };
    bench.write(former, compacted);
    bench.write(other, append(2, 3, 10));
    (bench, former, other)
}

#[test]
fn a_recovered_peer_has_its_whole_log_under_a_new_id_also_after_a_kill() {
    let (bench, former, other) = with_two_peers();
    let log = bench.read(former, 3, 9).unwrap();
    let log_of_other = bench.read(other, 1, 3).unwrap();
    let killed = copied(bench.dir.path());
    let (stopped, limits) = bench.closed();

    for dir in [stopped, killed] {
        offline(&dir).recover(&[recovery(former)]).unwrap();
        let bench = Bench::at(dir, limits);
        assert_eq!(bench.peers.iter().map(|peer| peer.incarnation).collect::<Vec<_>>(), [other, NEW]);
        let StoredPeer { record, restored, .. } = &bench.peers[1];
        assert_eq!((&record[..], restored.base.index, restored.last), (&b"alone"[..], Index(2), Index(10)));
        assert_eq!(restored.committed(), Index(10));
        let members = restored.configuration_at(Index(10)).unwrap().members();
        assert_eq!(members, [NEW].into());
        assert_eq!(bench.read(NEW, 3, 9).unwrap(), log);
        assert_eq!(bench.read(other, 1, 3).unwrap(), log_of_other);
        bench.store.snapshots().open(NEW, LogPosition::new(Term(1), Index(4))).unwrap();
        assert_eq!(bench.store.recovered_peers().keys().collect::<Vec<_>>(), [&former]);

        // The store keeps working, and nothing of the former peer is left.
        bench.write(NEW, Write { entries: vec![entry(1 << 30, 11, vec![1])], ..Write::new(WriteToken(11)) });
        let snapshots = fs::read_dir(options(&bench.dir).snapshot_dir).unwrap().count();
        assert_eq!(snapshots, 2, "a directory, and the file that names the node");
        let (dir, _) = bench.closed();
        let StoreOptions { log_dir, snapshot_dir, .. } = options(&dir);
        let check = StoreCheck::run(&log_dir, &snapshot_dir).unwrap();
        assert!(check.damage.is_empty(), "{:?}", check.damage);
    }
}

#[test]
fn a_recovery_that_was_interrupted_changes_nothing() {
    let (bench, former, _) = with_two_peers();
    let peers = bench.reopened();
    let before = peers.peers.clone();
    let (dir, limits) = peers.closed();
    let snapshots = options(&dir).snapshot_dir;
    // What is written before the transaction.
    let [from, to] = [former, NEW].map(|peer| snapshots.join(format!("{:016x}", peer.0)));
    fs::create_dir(&to).unwrap();
    fs::hard_link(from.join("4-1.snap"), to.join("4-1.snap")).unwrap();
    let bench = Bench::at(dir, limits);
    assert_eq!(bench.peers, before);
    assert!(!to.exists());
    bench.store.snapshots().open(former, LogPosition::new(Term(1), Index(4))).unwrap();
}

#[test]
fn new_addresses_are_in_the_state_of_peers_and_the_log_stays_as_it_is() {
    let (bench, peer, other) = with_two_peers();
    let log = bench.read(other, 1, 3).unwrap();
    let (dir, _) = bench.closed();

    let new: NodeAddr = "127.0.0.1:7401".parse().unwrap();
    let addresses = [(NODE.parse().unwrap(), new.clone())].into();
    // All configurations here name the first peer, at h1:7400.
    offline(&dir).readdress(&addresses, [(Incarnation(1), "h9:7400".parse().unwrap())].into()).unwrap();
    assert!(matches!(try_open(options(&dir)), Err(StoreError::OtherNode { .. })));

    let StoreOptions { log_dir, snapshot_dir, .. } = options(&dir);
    let check = StoreCheck::run(&log_dir, &snapshot_dir).unwrap();
    assert!(check.damage.is_empty(), "{:?}", check.damage);
    assert_eq!(check.log.unwrap().node, new);

    let moved = StoreOptions { node: new, ..options(&dir) };
    let (store, peers) = Store::open(moved, Box::new(TestSink(channel().0))).unwrap();
    for (stored, peer) in peers.iter().zip([peer, other]) {
        assert_eq!(stored.incarnation, peer);
        let configuration = stored.restored.configuration_at(stored.restored.last).unwrap();
        assert_eq!(configuration.address(Incarnation(1)).unwrap().to_string(), "kv@h9:7400");
    }
    assert_eq!(store.read(other, &log_read(1, 3, usize::MAX)).unwrap(), log);
}

#[test]
fn files_in_use_are_not_changed() {
    let bench = Bench::new();
    let StoreOptions { log_dir, snapshot_dir, .. } = options(&bench.dir);
    assert!(matches!(OfflineStore::open(&log_dir, &snapshot_dir), Err(StoreError::InUse { .. })));
    let nothing = TempDir::new().unwrap();
    assert!(matches!(OfflineStore::open(nothing.path(), nothing.path()), Err(StoreError::NothingThere { .. })));
}

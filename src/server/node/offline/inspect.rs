//! Reads the files of a stopped node, for `zraft store`. It extends the store's own checks to the peers' records, which
//! are opaque bytes to the store.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use crate::server::discovery::hints::Hints;
use crate::server::node::messages::wire::PeerRecord;
use crate::store::{CheckedSnapshot, Components, HintFile, ReadOnlyLog, StoreCheck, StoreError, StoredPeer};
use crate::types::Incarnation;

/// The result of checking the files of a stopped node.
#[derive(Debug)]
pub struct NodeCheck {
    /// The result of the store's checks, including the damage that the node's own checks found.
    pub store: StoreCheck,
    /// The records of the peers in the log.
    pub records: BTreeMap<Incarnation, PeerRecord>,
}

impl NodeCheck {
    /// Checks all files of a stopped node without changing them.
    ///
    /// # Errors
    /// [`StoreError::InUse`] while the node is running, or [`StoreError::NothingThere`]. Damage is not an error; it is
    /// reported in `store`.
    pub fn run(log_dir: &Path, snapshot_dir: &Path) -> Result<Self, StoreError> {
        let mut check = Self { store: StoreCheck::run(log_dir, snapshot_dir)?, records: BTreeMap::new() };
        check.read_records();
        check.check_components(log_dir);
        check.check_snapshots();
        check.check_hints(log_dir);
        Ok(check)
    }

    fn read_records(&mut self) {
        let Some(log) = &self.store.log else { return };
        let path = log.path.clone();
        let stored: Vec<StoredPeer> = self.store.peers.iter().map(|peer| peer.stored.clone()).collect();
        for peer in stored {
            match read_record(&path, &peer) {
                Ok(record) => drop(self.records.insert(peer.incarnation, record)),
                Err(error) => self.store.add_damage(&path, error),
            }
        }
    }

    /// Checks that every peer's component exists. The store has already reported the damaged ones.
    fn check_components(&mut self, log_dir: &Path) {
        for record in self.records.values() {
            let path = Components::path_in(log_dir, record.genesis.component);
            if !path.exists() && self.store.damage.iter().all(|damaged| damaged.path != path) {
                self.store.add_damage(&path, StoreError::ComponentMissing { path: path.clone() });
            }
        }
    }

    /// Checks that each snapshot belongs to its peer's cluster. After an upgrade, its component can differ from the one
    /// that the cluster was created with.
    fn check_snapshots(&mut self) {
        let records = &self.records;
        let is_foreign = |found: &mut CheckedSnapshot| {
            records.get(&found.incarnation).is_some_and(|record| found.header.cluster != record.genesis.cluster)
        };
        let foreign: Vec<_> = self.store.snapshots.extract_if(.., is_foreign).collect();
        for CheckedSnapshot { path, header, .. } in foreign {
            let reason = format!("it is of cluster {}", header.cluster);
            self.store.add_damage(&path, StoreError::Corrupt { path: path.clone(), reason });
        }
    }

    fn check_hints(&mut self, log_dir: &Path) {
        let file = HintFile::in_dir(log_dir);
        if file.read::<Hints>().is_ok() {
            return;
        }
        // The error itself would advise to restore the directory.
        let source =
            io::Error::other("the next start replaces it, and no longer redirects the clients of former peers");
        self.store.add_damage(&file.path(), StoreError::Io { path: file.path(), action: "read", source });
    }
}

/// The log of a stopped node, and its peers.
pub struct NodeLog {
    /// The log.
    pub log: ReadOnlyLog,
    /// The peers in the log, with their records.
    pub peers: Vec<(StoredPeer, PeerRecord)>,
}

impl NodeLog {
    /// Opens the log and checks all of it. Changes nothing.
    ///
    /// # Errors
    /// [`StoreError`] if the log is in use, missing or damaged.
    pub fn open(log_dir: &Path) -> Result<Self, StoreError> {
        let log = ReadOnlyLog::open(log_dir)?;
        let with_record = |peer: &StoredPeer| Ok((peer.clone(), read_record(log.path(), peer)?));
        let peers = log.peers().iter().map(with_record).collect::<Result<_, StoreError>>()?;
        Ok(Self { log, peers })
    }
}

pub(in crate::server::node) fn read_record(log: &Path, peer: &StoredPeer) -> Result<PeerRecord, StoreError> {
    PeerRecord::read(peer).map_err(|error| StoreError::Corrupt {
        path: log.to_owned(),
        reason: format!("the record of peer {} cannot be read: {error}", peer.incarnation),
    })
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use bytes::Bytes;
    use tempfile::TempDir;

    use super::*;
    use crate::machine::Genesis;
    use crate::raft::{Configuration, SnapshotMeta, Write, WriteToken};
    use crate::server::config::default_snapshot_dir;
    use crate::settings::Settings;
    use crate::store::{Completion, DurableSink, SnapshotHeader, Store, StoreOptions};
    use crate::types::{ClusterId, Digest, HashChain, Index, LogPosition, Term};

    struct Ignore;

    impl DurableSink for Ignore {
        fn durable(&mut self, _completions: Vec<Completion>) {}
        fn failed(&mut self, error: StoreError) {
            panic!("{error}");
        }
    }

    const COMPONENT: &[u8] = b"a component";

    fn record(cluster: u128) -> PeerRecord {
        let (config, settings) = (Bytes::new(), Settings::default());
        let genesis = Genesis { cluster: ClusterId(cluster), component: Digest::of(COMPONENT), config, settings };
        PeerRecord { peer: format!("kv{cluster}@127.0.0.1:7400").parse().unwrap(), genesis, introduction: None }
    }

    /// Creates the files of a node with two peers. The second has a snapshot that belongs to `snapshot_cluster`.
    fn files(records: [Bytes; 2], snapshot_cluster: u128) -> TempDir {
        files_with_snapshot_by(records, snapshot_cluster, COMPONENT)
    }

    /// Like [`files`], with a snapshot that `component` wrote.
    fn files_with_snapshot_by(records: [Bytes; 2], snapshot_cluster: u128, component: &[u8]) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            log_dir: dir.path().to_owned(),
            snapshot_dir: default_snapshot_dir(dir.path()),
            node: "127.0.0.1:7400".parse().unwrap(),
            cache_bytes: 1 << 20,
            max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
            snapshot_backup_count: 0,
        };
        let (store, _) = Store::open(options, Box::new(Ignore)).unwrap();
        store.components().put(Digest::of(COMPONENT), COMPONENT).unwrap();
        for (incarnation, record) in (1..).map(Incarnation).zip(records) {
            store.create_peer(incarnation, record, Write::bootstrap(Configuration::default(), 0));
        }
        let position = LogPosition::new(Term(1), Index(1));
        let meta = SnapshotMeta { position, time_ms: 0, configuration: Configuration::default() };
        let (backend, chain) = (Digest::of(component), HashChain::default());
        let cluster = ClusterId(snapshot_cluster);
        let header = SnapshotHeader { cluster, meta: meta.clone(), backend, chain, host: Bytes::new() };
        store.snapshots().create(Incarnation(2), &header).unwrap().finish().unwrap();
        store.write(Incarnation(2), Write { snapshot: Some(meta.into()), ..Write::new(WriteToken(1)) });
        store.close();
        dir
    }

    fn check(dir: &TempDir) -> NodeCheck {
        NodeCheck::run(dir.path(), &default_snapshot_dir(dir.path())).unwrap()
    }

    fn only_damage(dir: &TempDir) -> (PathBuf, String) {
        let NodeCheck { store: StoreCheck { damage, .. }, .. } = check(dir);
        let [damaged] = damage.as_slice() else { panic!("{damage:?}") };
        (damaged.path.clone(), damaged.error.to_string())
    }

    #[test]
    fn intact_files_have_the_records_of_all_peers() {
        let dir = files([record(1).encode(), record(2).encode()], 2);
        let checked = check(&dir);
        assert!(checked.store.damage.is_empty(), "{:?}", checked.store.damage);
        assert_eq!(checked.records, [(Incarnation(1), record(1)), (Incarnation(2), record(2))].into());
        let log = NodeLog::open(dir.path()).unwrap();
        assert_eq!(log.peers.iter().map(|(_, record)| record.clone()).collect::<Vec<_>>(), [record(1), record(2)]);
    }

    #[test]
    fn a_snapshot_written_by_an_upgraded_component_is_not_damage() {
        let dir = files_with_snapshot_by([record(1).encode(), record(2).encode()], 2, b"its successor");
        let checked = check(&dir);
        assert!(checked.store.damage.is_empty(), "{:?}", checked.store.damage);
        assert_eq!(checked.store.snapshots.len(), 1);
    }

    #[test]
    fn damaged_hints_are_reported_as_replaceable() {
        let dir = files([record(1).encode(), record(2).encode()], 2);
        let hints = HintFile::in_dir(dir.path());
        hints.write(&Hints::default()).unwrap();
        assert!(check(&dir).store.damage.is_empty());

        std::fs::write(hints.path(), "damaged").unwrap();
        let (path, reason) = only_damage(&dir);
        assert!(path == hints.path() && reason.contains("the next start replaces it"), "{reason}");
    }

    #[test]
    fn an_unreadable_record_counts_as_damage_to_the_log() {
        let dir = files([Bytes::from_static(b"\xff"), record(2).encode()], 2);
        let (path, error) = only_damage(&dir);
        assert_eq!(path, dir.path().join("log.redb"));
        assert!(error.contains("the record of peer 1 cannot be read"), "{error}");
        assert_eq!(check(&dir).records.len(), 1);
        assert!(matches!(NodeLog::open(dir.path()), Err(StoreError::Corrupt { .. })));
    }

    #[test]
    fn a_missing_component_and_a_snapshot_of_another_cluster_are_reported() {
        let dir = files([record(1).encode(), record(2).encode()], 1);
        let (path, error) = only_damage(&dir);
        assert!(path.ends_with("snapshots/0000000000000002/1-1.snap"), "{}", path.display());
        assert!(error.contains(&format!("it is of cluster {}", ClusterId(1))), "{error}");

        let dir = files([record(1).encode(), record(2).encode()], 2);
        let component = Components::path_in(dir.path(), Digest::of(COMPONENT));
        std::fs::remove_file(&component).unwrap();
        let (path, error) = only_damage(&dir);
        assert_eq!(path, component);
        assert!(error.contains("there is no component"), "{error}");
    }
}

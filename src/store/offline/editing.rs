//! Changes the files of a stopped node after a disaster: its address, or the members of its clusters.
//!
//! One database transaction makes the whole change, so a crash leaves either the old or the new state. Files that are
//! written before the transaction are harmless if it never commits.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use redb::{Database, Table};

use super::copied_log::CopiedLog;
use crate::raft::{Entry, LogOutline, LogRead, PersistentState, SnapshotMeta, Write};
use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::files;
use crate::store::disk::lock::DirLocks;
use crate::store::disk::redb_file::{META, catch_panics};
use crate::store::log::database::{self, BATCHES, META_NODE};
use crate::store::log::offline_changes::{META_OFFLINE_CHANGES, OfflineChanges, RecoveredPeer};
use crate::store::log::recovery::{self, Recovered, stored_peers};
use crate::store::log::view::View;
use crate::store::snapshot_dir::owner::{self, OWNER_FILE_NAME};
use crate::store::{
    BackupLog, Components, SnapshotReader, Snapshots, StoreError, StoredPeer, rollback_detection, startup,
};
use crate::types::{ClusterId, Digest, Incarnation, NodeAddr, PeerId};

/// Memory for the page cache of the database, in bytes.
const CACHE_BYTES: usize = 64 << 20;

/// The files of a stopped node, locked so that the node cannot start.
pub struct OfflineStore {
    // Reads the database, so it is dropped first.
    view: View,
    database: Database,
    path: PathBuf,
    log_dir: PathBuf,
    snapshot_dir: PathBuf,
    node: NodeAddr,
    peers: Vec<StoredPeer>,
    changes: OfflineChanges,
    /// The batches that the database does not have yet.
    wal: Vec<(u64, Bytes)>,
    next_seq: u64,
    _locks: DirLocks,
}

/// The tables of the database, open for writing.
type MetaTable<'a> = Table<'a, &'static str, &'static [u8]>;
type BatchTable<'a> = Table<'a, u64, &'static [u8]>;

/// A peer that will continue as the only member of its cluster.
#[derive(Debug)]
pub struct PeerRecovery {
    /// The peer in the files.
    pub former: Incarnation,
    /// Its new ID.
    pub new: Incarnation,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its name and node.
    pub peer: PeerId,
    /// The node's description of the new peer.
    pub record: Bytes,
}

impl OfflineStore {
    /// Opens the files of a stopped node, and reads and checks its whole log.
    ///
    /// # Errors
    /// [`StoreError::NothingThere`], [`StoreError::InUse`] while the node runs, and the errors of opening the store for
    /// damaged files.
    pub fn open(log_dir: &Path, snapshot_dir: &Path) -> Result<Self, StoreError> {
        let path = database::path_in(log_dir);
        if !path.exists() {
            return Err(StoreError::NothingThere { dir: log_dir.to_owned() });
        }

        let locks = DirLocks::exclusive(&[log_dir, snapshot_dir])?;
        let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
        startup::drop_stale_pages(disk.as_ref(), log_dir, snapshot_dir)?;

        let (database, node, recovered) = catch_panics(&path, || {
            let database = database::open_file(&disk, CACHE_BYTES, &Arc::default(), &path)?;
            let node = database::read_node(&database, &path)?;
            let recovered = recovery::recover(disk.as_ref(), &database, &path)?;
            Ok((database, node, recovered))
        })?;
        owner::check_owner(disk.as_ref(), snapshot_dir, &node)?;

        let Recovered { peers, groups, space_usage, wal, changes } = recovered;
        let view = View::new(path.clone(), database::latest(&database, &path)?, groups, wal.clone());
        Ok(Self {
            view,
            database,
            path,
            log_dir: log_dir.to_owned(),
            snapshot_dir: snapshot_dir.to_owned(),
            node,
            peers: stored_peers(&peers, &changes),
            changes,
            wal,
            next_seq: space_usage.next_seq(),
            _locks: locks,
        })
    }

    /// The node that the files belong to.
    #[must_use]
    pub fn node(&self) -> &NodeAddr {
        &self.node
    }

    /// The peers in the log, ordered.
    #[must_use]
    pub fn peers(&self) -> &[StoredPeer] {
        &self.peers
    }

    /// The directory of the log.
    #[must_use]
    pub fn log_dir(&self) -> &Path {
        &self.log_dir
    }

    /// Opens the node's components.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn components(&self) -> Result<Components, StoreError> {
        Components::open(Arc::new(SystemDisk), &self.log_dir)
    }

    /// Opens a peer's snapshot, if it has one.
    ///
    /// # Errors
    /// [`StoreError`] if it is missing or damaged.
    pub fn snapshot_of(&self, peer: &StoredPeer) -> Result<Option<SnapshotReader>, StoreError> {
        let open = |meta: &SnapshotMeta| SnapshotReader::open_in(&self.snapshot_dir, peer.incarnation, meta.position);
        peer.restored.snapshot.as_ref().map(open).transpose()
    }

    /// Changes the addresses of this node and of the members of its clusters. `addresses` maps old addresses to new
    /// ones, and `members` gives the new address of each peer on those nodes.
    ///
    /// # Errors
    /// After a [`StoreError`], the node keeps its old address.
    pub fn readdress(
        mut self,
        addresses: &BTreeMap<NodeAddr, NodeAddr>,
        members: BTreeMap<Incarnation, NodeAddr>,
    ) -> Result<(), StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
        let node = addresses.get(&self.node).unwrap_or(&self.node).clone();
        self.changes.moved.extend(members);
        rollback_detection::copy_histories(&disk, &self.log_dir, addresses)?;
        // If the transaction never commits, the next start rewrites this file.
        files::remove_file(disk.as_ref(), &self.snapshot_dir.join(OWNER_FILE_NAME))?;
        files::sync_dir(disk.as_ref(), &self.snapshot_dir)?;
        catch_panics(&self.path, || {
            self.change(|meta, _| {
                let inserted = meta.insert(META_NODE, node.as_str().as_bytes());
                inserted.map(drop).map_err(StoreError::database(&self.path))
            })
        })?;
        owner::write_owner(&disk, &self.snapshot_dir, &node)
    }

    /// Makes each of these peers the only member of its cluster, keeping its whole log.
    ///
    /// # Errors
    /// After a [`StoreError`], all peers are unchanged.
    pub fn recover(self, recoveries: &[PeerRecovery]) -> Result<(), StoreError> {
        self.recover_with(recoveries, |_, _, _| Ok(None))
    }

    /// Like [`recover`](Self::recover), but `rebuild` can write a snapshot for the new peer, which replaces the log.
    ///
    /// # Errors
    /// After an error, all peers are unchanged.
    pub fn recover_with<E: From<StoreError>>(
        mut self,
        recoveries: &[PeerRecovery],
        mut rebuild: impl FnMut(&Self, &Snapshots, &PeerRecovery) -> Result<Option<SnapshotMeta>, E>,
    ) -> Result<(), E> {
        let snapshot_of = |peer: &StoredPeer| peer.restored.snapshot.as_ref().map(|meta| meta.position);
        let referring: Vec<_> = self.peers.iter().map(|peer| (peer.incarnation, snapshot_of(peer))).collect();
        let snapshots = Snapshots::open_dir(Arc::new(SystemDisk), &self.snapshot_dir, &referring, 0)?;

        // The snapshots of the new peers are written first. Nothing refers to them until the transaction commits.
        let mut copies = Vec::new();
        for recovery @ PeerRecovery { former, new, cluster, peer, record } in recoveries {
            let stored = self.peers.iter().find(|stored| stored.incarnation == *former);
            let restored = &stored.ok_or(StoreError::UnknownPeer(*former))?.restored;
            if let Some(meta) = &restored.snapshot {
                snapshots.check_header(*former, meta.position)?;
            }

            let mut kept = restored.clone();
            if let Some(meta) = rebuild(&self, &snapshots, recovery)? {
                kept = PersistentState::default();
                kept.replay(&Write::from_snapshot(meta)).expect("an empty log takes a snapshot");
                kept.hard_state.term = kept.hard_state.term.max(restored.hard_state.term);
            } else if let Some(meta) = &restored.snapshot {
                snapshots.link(*former, *new, meta.position)?;
            }

            let last = Write::recovery(&kept, *new, peer.clone());
            let term = last.hard_state.map(|hard_state| hard_state.term).unwrap_or_default();
            let recovered = RecoveredPeer { cluster: *cluster, term, log: LogOutline::of(restored) };
            self.changes.recovered.insert(*former, recovered);
            copies.push(CopiedLog { former: *former, new: *new, record: record.clone(), restored: kept, last });
        }

        catch_panics(&self.path, || {
            self.change(|_, batches| {
                let mut next_seq = self.next_seq;
                copies.iter().try_for_each(|copy| {
                    copy.write(&self.view, &mut next_seq, |seq, batch| {
                        batches.insert(seq, batch).map(drop).map_err(StoreError::database(&self.path))
                    })
                })
            })
        })?;

        // The next start removes the snapshots of the former peers.
        Ok(())
    }

    /// Changes the `meta` and `rounds` tables atomically.
    fn change(
        &self,
        change: impl FnOnce(&mut MetaTable<'_>, &mut BatchTable<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let transaction = self.database.begin_write().map_err(StoreError::database(&self.path))?;
        {
            let mut meta = transaction.open_table(META).map_err(StoreError::database(&self.path))?;
            let mut batches = transaction.open_table(BATCHES).map_err(StoreError::database(&self.path))?;
            for (seq, batch) in &self.wal {
                batches.insert(seq, &batch[..]).map_err(StoreError::database(&self.path))?;
            }
            change(&mut meta, &mut batches)?;
            let changes = self.changes.encode();
            meta.insert(META_OFFLINE_CHANGES, changes.as_slice()).map_err(StoreError::database(&self.path))?;
        }
        transaction.commit().map_err(StoreError::database(&self.path))
    }
}

impl BackupLog for OfflineStore {
    fn entries(&self, peer: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        self.view.read(peer, read)
    }

    fn component(&self, digest: Digest) -> Result<Bytes, StoreError> {
        Components::get_in(&self.log_dir, digest)
    }
}

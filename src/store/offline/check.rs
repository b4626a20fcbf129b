//! Checks every file of a stopped node, and reports its content and its damage. Changes nothing.
//!
//! Damage to one file does not stop the check of the others. Compiled components are skipped, since they are a cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use redb::{Database, ReadableDatabase, ReadableTable};

use super::listing::{FoundSnapshot, SnapshotListing};
use crate::raft::PersistentState;
use crate::store::disk::file_system::SystemDisk;
use crate::store::disk::lock::DirLocks;
use crate::store::disk::redb_file::{self, catch_panics};
use crate::store::log::database::{self, BATCHES};
use crate::store::log::high_water_mark::HighWaterMarkFile;
use crate::store::log::recovery::{self, Recovered, Recovery, stored_peers};
use crate::store::log::{format, manifest, offline_changes, wal};
use crate::store::snapshot::names;
use crate::store::snapshot_dir::owner;
use crate::store::{Checkpoint, Components, SnapshotHeader, SnapshotReader, StoreError, StoredPeer, startup, state};
use crate::types::{Digest, Incarnation, LogPosition, NodeAddr};

/// The check stops listing damaged batches after this many.
const MAX_DAMAGED_BATCHES: usize = 1000;

/// The result of checking a node's files.
#[derive(Debug, Default)]
pub struct StoreCheck {
    /// The log; `None` when it could not be opened.
    pub log: Option<CheckedLog>,
    /// The peers in the log, ordered. Empty when the log is damaged, since their state cannot be derived then.
    pub peers: Vec<CheckedPeer>,
    /// The undamaged snapshots, ordered by directory and position.
    pub snapshots: Vec<CheckedSnapshot>,
    /// The undamaged components, and their sizes in bytes.
    pub components: Vec<(Digest, u64)>,
    /// Unfinished files. The next start of the node removes them.
    pub leftovers: Vec<PathBuf>,
    /// The damaged files.
    pub damage: Vec<DamagedFile>,
}

/// The database file of the log.
#[derive(Debug)]
pub struct CheckedLog {
    /// The path of the file.
    pub path: PathBuf,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// The node that it belongs to.
    pub node: NodeAddr,
    /// The number of commit batches in the log.
    pub batches: u64,
    /// Whether the node closed it. If not, the node was killed, and its next start repairs the file.
    pub was_closed: bool,
}

/// A peer in the log.
#[derive(Debug)]
pub struct CheckedPeer {
    /// The peer and its state.
    pub stored: StoredPeer,
    /// The size of its entries in bytes.
    pub log_bytes: u64,
}

/// An undamaged snapshot.
#[derive(Debug)]
pub struct CheckedSnapshot {
    /// The peer that it belongs to.
    pub incarnation: Incarnation,
    /// The path of the file.
    pub path: PathBuf,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// When it was written; `None` if the file system does not record it.
    pub written: Option<SystemTime>,
    /// Its header.
    pub header: SnapshotHeader,
    /// What the node uses it for.
    pub role: SnapshotRole,
}

/// What a node uses a snapshot for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotRole {
    /// The peer's current snapshot, at which its log begins.
    Current,
    /// A copy in the archive.
    Archived,
    /// The readable part of the log does not refer to it. The next start of the node removes it.
    Unused,
}

/// A damaged or missing file.
#[derive(Debug)]
pub struct DamagedFile {
    /// The path of the file.
    pub path: PathBuf,
    /// What is wrong.
    pub error: StoreError,
}

impl StoreCheck {
    /// Reads and checks all files in the directories of a stopped node.
    ///
    /// # Errors
    /// [`StoreError::InUse`] while a node has the log open, [`StoreError::NothingThere`] when the directories hold no
    /// files of a node. All other errors are in [`damage`](Self::damage).
    pub fn run(log_dir: &Path, snapshot_dir: &Path) -> Result<Self, StoreError> {
        let _locks = DirLocks::shared(&[log_dir, snapshot_dir])?;
        let mut check = Self::default();
        // After a failed sync the page cache holds data that is not on the disk, and would hide the damage until the
        // next reboot.
        check.note(log_dir, startup::drop_stale_pages(&SystemDisk, log_dir, snapshot_dir));
        check.log(log_dir, snapshot_dir)?;
        check.owner(snapshot_dir);
        check.snapshots(snapshot_dir);
        check.components(log_dir);
        let is_empty = check.log.is_none() && check.components.is_empty() && check.damage.is_empty();
        if is_empty { Err(StoreError::NothingThere { dir: log_dir.to_owned() }) } else { Ok(check) }
    }

    /// Adds a damaged file.
    pub fn add_damage(&mut self, path: &Path, error: StoreError) {
        self.damage.push(DamagedFile { path: path.to_owned(), error });
    }

    /// The snapshot at which the peer's log begins, if the peer has one and it is undamaged.
    #[must_use]
    pub fn current_snapshot(&self, incarnation: Incarnation) -> Option<&CheckedSnapshot> {
        let wanted = |found: &&CheckedSnapshot| found.incarnation == incarnation && found.role == SnapshotRole::Current;
        self.snapshots.iter().find(wanted)
    }

    fn log(&mut self, log_dir: &Path, snapshot_dir: &Path) -> Result<(), StoreError> {
        let path = database::path_in(log_dir);
        if !path.exists() {
            self.missing_log(log_dir, snapshot_dir);
            return Ok(());
        }
        let checked = catch_panics(&path, || self.database(&redb_file::open_read_only(&path, true)?, &path));
        // The database must be closed by here: redb locks the file while it is open.
        let was_closed = checked.and_then(|()| redb_file::was_closed(&path));
        match was_closed {
            Ok(was_closed) => self.log.as_mut().expect("a log that was checked").was_closed = was_closed,
            Err(error @ StoreError::InUse { .. }) => return Err(error),
            Err(error) => self.add_damage(&path, error),
        }
        Ok(())
    }

    /// A node that never ran has neither a log nor snapshots. A node with snapshots but no log has lost the log.
    fn missing_log(&mut self, log_dir: &Path, snapshot_dir: &Path) {
        match owner::has_snapshots(&SystemDisk, snapshot_dir) {
            Ok(false) => {
                let path = database::path_in(log_dir);
                self.note(&path, manifest::refuse_lost_database(&SystemDisk, &path));
            }
            Ok(true) => {
                let error =
                    StoreError::LogMissing { log_dir: log_dir.to_owned(), snapshot_dir: snapshot_dir.to_owned() };
                self.add_damage(&database::path_in(log_dir), error);
            }
            Err(error) => self.add_damage(snapshot_dir, error),
        }
    }

    fn database(&mut self, database: &Database, path: &Path) -> Result<(), StoreError> {
        let size_bytes = fs::metadata(path).map_err(StoreError::io(path, "measure"))?.len();
        let node = database::read_node(database, path)?;
        self.log = Some(CheckedLog { path: path.to_owned(), size_bytes, node, batches: 0, was_closed: false });
        self.batches(database, path)
    }

    /// Checks every batch, even after a damaged one. After damage the state of the peers cannot be derived.
    fn batches(&mut self, database: &Database, path: &Path) -> Result<(), StoreError> {
        let transaction = database.begin_read().map_err(StoreError::database(path))?;
        let table = transaction.open_table(BATCHES).map_err(StoreError::database(path))?;
        let first = table.first().map_err(StoreError::database(path))?;
        let mut recovery = Some(Recovery::new(first.map_or(1, |(seq, _)| seq.value())));
        let mut next = 1;
        for row in table.range(..).map_err(StoreError::database(path))? {
            let (seq, batch) = row.map_err(StoreError::database(path))?;
            next = seq.value() + 1;
            self.batch(path, seq.value(), batch.value(), &mut recovery);
            if self.damage.len() == MAX_DAMAGED_BATCHES {
                return Ok(());
            }
        }

        manifest::check(&SystemDisk, database, path)?;
        let newest = HighWaterMarkFile::read(&SystemDisk, path)?;
        recovery::check_end(path, next, newest.last_flushed)?;

        let wal_path = wal::path_beside(path);
        let wal = match wal::read(&SystemDisk, &wal_path, next) {
            Ok(wal) => wal,
            Err(error) => {
                self.add_damage(&wal_path, error);
                return Ok(());
            }
        };
        for (seq, batch) in &wal {
            self.batch(&wal_path, *seq, batch, &mut recovery);
        }
        self.note(&wal_path, recovery::check_end(&wal_path, next + wal.len() as u64, newest.batch));

        let Some(recovery) = recovery else { return Ok(()) };
        let changes = offline_changes::read(database, path)?;
        let recovered = recovery.finish(wal, changes).map_err(|reason| StoreError::corrupt(path, reason))?;
        self.peers = checked_peers(&recovered);
        Ok(())
    }

    /// Checks a batch. After a damaged one `recovery` is `None`.
    fn batch(&mut self, path: &Path, seq: u64, batch: &[u8], recovery: &mut Option<Recovery>) {
        self.log.as_mut().expect("its batches are being checked").batches += 1;
        let checked = match recovery {
            Some(recovery) => recovery.batch(seq, batch),
            None => format::parse(seq, batch).map(drop),
        };
        if let Err(damage) = checked {
            self.add_damage(path, database::damaged(path, seq, damage));
            *recovery = None;
        }
    }

    /// The snapshot directory must belong to the same node as the log.
    fn owner(&mut self, snapshot_dir: &Path) {
        let Some(node) = self.log.as_ref().map(|log| log.node.clone()) else { return };
        let checked = owner::check_owner(&SystemDisk, snapshot_dir, &node);
        self.note(snapshot_dir, checked);
    }

    fn snapshots(&mut self, snapshot_dir: &Path) {
        let found = match SnapshotListing::list(&SystemDisk, snapshot_dir) {
            Ok(found) => found,
            Err(error) => return self.add_damage(snapshot_dir, error),
        };
        self.leftovers.extend(found.leftovers);

        for (incarnation, path) in found.states {
            match self.state(incarnation, &path) {
                Ok(checked) => self.snapshots.push(checked),
                Err(error) => self.add_damage(&path, error),
            }
        }
        for snapshot in found.snapshots {
            match self.snapshot(&snapshot) {
                Ok(checked) => self.snapshots.push(checked),
                Err(error) => self.add_damage(&snapshot.path, error),
            }
        }

        // A service has a database in place of the file that its log refers to.
        let missing: Vec<_> = self
            .peers
            .iter()
            .filter_map(|peer| Some((peer.stored.incarnation, peer.stored.restored.snapshot.as_ref()?.position)))
            .map(|(incarnation, position)| names::path_in(snapshot_dir, incarnation, position))
            .filter(|path| !path.exists() && !path.with_file_name(state::database::FILE_NAME).exists())
            .collect();
        for path in missing {
            self.add_damage(&path, StoreError::SnapshotMissing { path: path.clone() });
        }
    }

    /// Reads and verifies a service's whole state. After a crash, it can be newer than the log's record of it.
    fn state(&self, incarnation: Incarnation, path: &Path) -> Result<CheckedSnapshot, StoreError> {
        let metadata = fs::metadata(path).map_err(StoreError::io(path, "measure"))?;
        let checkpoint = Checkpoint::open_stopped(path, true)?;
        let checkpoint = Arc::new(checkpoint.ok_or_else(|| StoreError::SnapshotMissing { path: path.to_owned() })?);
        let header = checkpoint.header().clone();
        SnapshotReader::of_checkpoint(checkpoint).verify()?;

        let peer = self.peers.iter().find(|peer| peer.stored.incarnation == incarnation);
        let recorded = peer.map(|peer| peer.stored.restored.snapshot.as_ref().map(|meta| meta.position.index));
        let role = match recorded {
            None => SnapshotRole::Unused,
            Some(recorded) if header.meta.position.index < recorded.unwrap_or_default() => {
                let found = header.meta.position;
                let recorded = recorded.unwrap_or_default();
                return Err(StoreError::corrupt(path, format!("it ends at {found}, but the log begins at {recorded}")));
            }
            Some(_) => SnapshotRole::Current,
        };

        let written = metadata.modified().ok();
        Ok(CheckedSnapshot { incarnation, path: path.to_owned(), size_bytes: metadata.len(), written, header, role })
    }

    fn snapshot(&self, found: &FoundSnapshot) -> Result<CheckedSnapshot, StoreError> {
        let FoundSnapshot { incarnation, position, path, archived } = found;
        let metadata = fs::metadata(path).map_err(StoreError::io(path, "measure"))?;
        let header = found.verify(&SystemDisk)?;

        let role = match self.reference(*incarnation, *position) {
            _ if archived.is_some() => SnapshotRole::Archived,
            None => SnapshotRole::Unused,
            // The file keeps the addresses that the members had when it was written.
            Some(log) if log.snapshot.as_ref() == Some(&log.at_present_nodes(header.meta.clone())) => {
                SnapshotRole::Current
            }
            Some(_) => return Err(StoreError::corrupt(path, "its time or membership is not what the log says")),
        };

        Ok(CheckedSnapshot {
            incarnation: *incarnation,
            path: path.clone(),
            size_bytes: metadata.len(),
            written: metadata.modified().ok(),
            header,
            role,
        })
    }

    /// The state of the peer whose log refers to the snapshot.
    fn reference(&self, incarnation: Incarnation, position: LogPosition) -> Option<&PersistentState> {
        let peer = self.peers.iter().find(|peer| peer.stored.incarnation == incarnation)?;
        let refers = |log: &&PersistentState| log.snapshot.as_ref().is_some_and(|meta| meta.position == position);
        Some(&peer.stored.restored).filter(refers)
    }

    fn components(&mut self, log_dir: &Path) {
        let (components, leftovers) = match Components::find(Arc::new(SystemDisk), log_dir) {
            Ok(found) => found,
            Err(error) => return self.add_damage(log_dir, error),
        };
        self.leftovers.extend(leftovers);
        for digest in components.list().unwrap_or_default() {
            match components.get(digest) {
                Ok(bytes) => self.components.push((digest, bytes.len() as u64)),
                Err(error) => self.add_damage(&components.path(digest), error),
            }
        }
    }

    fn note(&mut self, path: &Path, checked: Result<(), StoreError>) {
        if let Err(error) = checked {
            self.add_damage(path, error);
        }
    }
}

fn checked_peers(recovered: &Recovered) -> Vec<CheckedPeer> {
    let with_size = |stored: StoredPeer| {
        let locations = recovered.groups[&stored.incarnation].locations();
        let log_bytes = locations.map(|location| u64::from(location.size_bytes)).sum();
        CheckedPeer { stored, log_bytes }
    };
    stored_peers(&recovered.peers, &recovered.changes).into_iter().map(with_size).collect()
}

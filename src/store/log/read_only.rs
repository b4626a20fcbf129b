//! Read-only access to the log of a stopped node. No node can open the log in the meantime.

use std::fs::File;
use std::path::{Path, PathBuf};

use redb::backends::FileBackend;
use redb::{Database, DatabaseError, ReadableDatabase};

use super::database::{self, BATCHES};
use super::engine::stored_peers;
use super::view::View;
use crate::raft::{Entry, LogRead};
use crate::store::disk::copy_on_write::CopyOnWriteFile;
use crate::store::disk::file_system::SystemDisk;
use crate::store::disk::lock::DirLocks;
use crate::store::disk::verified_storage;
use crate::store::{StoreError, StoredPeer};
use crate::types::{Incarnation, NodeAddr};

/// The size of the page cache of the database, in bytes.
const CACHE_BYTES: usize = 64 << 20;

/// The log of a stopped node.
pub struct ReadOnlyLog {
    _locks: DirLocks,
    // Keeps the file locked.
    database: Database,
    path: PathBuf,
    view: View,
    peers: Vec<StoredPeer>,
}

impl ReadOnlyLog {
    /// Opens the log in a directory, and reads and checks all of it.
    ///
    /// # Errors
    /// [`StoreError::NothingThere`], [`StoreError::InUse`] while a node has the log open, and the errors of opening the
    /// store for a damaged log.
    pub fn open(log_dir: &Path) -> Result<Self, StoreError> {
        let path = database::path_in(log_dir);
        if !path.exists() {
            return Err(StoreError::NothingThere { dir: log_dir.to_owned() });
        }
        let locks = DirLocks::shared(&[log_dir])?;
        let (database, recovered) = database::catch_panics(&path, || {
            let database = open(&path, true)?;
            database::read_node(&database, &path)?;
            let recovered = database::recover(&SystemDisk, &database, &path)?;
            Ok((database, recovered))
        })?;
        let peers = stored_peers(&recovered.peers, &recovered.changes);
        let transaction = database.begin_read().map_err(StoreError::database(&path))?;
        let table = transaction.open_table(BATCHES).map_err(StoreError::database(&path))?;
        let view = View::new(path.clone(), table, recovered.groups, recovered.wal);
        Ok(Self { _locks: locks, database, path, view, peers })
    }

    /// The database file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks that the log belongs to this node.
    pub(in crate::store) fn check_node(&self, log_dir: &Path, node: &NodeAddr) -> Result<(), StoreError> {
        let found = database::read_node(&self.database, &self.path)?;
        database::check_node(log_dir, found.to_string(), node)
    }

    /// The peers in the log, ordered by ID.
    #[must_use]
    pub fn peers(&self) -> &[StoredPeer] {
        &self.peers
    }

    /// Reads entries, as [`Store::read`](crate::store::Store::read) does.
    ///
    /// # Errors
    /// The same errors as [`Store::read`](crate::store::Store::read).
    pub fn read(&self, incarnation: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        self.view.read(incarnation, read)
    }
}

/// Opens a database that no node has open, without writing to it. Crash repairs happen in memory. With `is_checked`,
/// every page is verified first, which the log requires.
pub(in crate::store) fn open(path: &Path, is_checked: bool) -> Result<Database, StoreError> {
    let overlay = CopyOnWriteFile::new(open_file(path)?).map_err(StoreError::io(path, "measure"))?;
    let open = if is_checked { verified_storage::open_checked } else { verified_storage::open };
    open(overlay, CACHE_BYTES).map_err(StoreError::database(path))
}

/// Whether the database was closed cleanly. If not, the node's next start repairs it. The database must be undamaged.
pub(in crate::store) fn was_closed(path: &Path) -> Result<bool, StoreError> {
    match Database::builder().open_read_only_with_backend(open_file(path)?) {
        Ok(_) => Ok(true),
        Err(DatabaseError::RepairAborted) => Ok(false),
        Err(error) => Err(StoreError::database(path)(error)),
    }
}

fn open_file(path: &Path) -> Result<FileBackend, StoreError> {
    let file = File::open(path).map_err(StoreError::io(path, "open"))?;
    FileBackend::new(file).map_err(StoreError::database(path))
}

//! Read-only access to the log of a stopped node. No node can open the log in the meantime.

use std::path::{Path, PathBuf};

use redb::{Database, ReadableDatabase};

use super::database::{self, BATCHES};
use super::recovery::{self, StoredPeer, stored_peers};
use super::view::View;
use crate::raft::{Entry, LogRead};
use crate::store::StoreError;
use crate::store::disk::file_system::SystemDisk;
use crate::store::disk::lock::DirLocks;
use crate::store::disk::redb_file::{self, catch_panics};
use crate::types::{Incarnation, NodeAddr};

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
        let (database, recovered) = catch_panics(&path, || {
            let database = redb_file::open_read_only(&path, true)?;
            database::read_node(&database, &path)?;
            let recovered = recovery::recover(&SystemDisk, &database, &path)?;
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
        StoreError::check_node(log_dir, found.to_string(), node)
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

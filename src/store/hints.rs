//! The files with what a node remembers about other nodes, their clusters and its own peers.
//! No promise of Raft depends on them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::files;
use crate::store::{StoreError, record};

/// One such file in a log directory that this process has locked.
#[derive(Clone)]
pub(crate) struct HintFile {
    log_dir: PathBuf,
    name: &'static str,
}

impl HintFile {
    /// The file about former and lost peers.
    pub(crate) fn in_dir(log_dir: &Path) -> Self {
        Self { log_dir: log_dir.to_owned(), name: "hints" }
    }

    /// The file about the fleet, in the same directory.
    pub(crate) fn of_fleet(&self) -> Self {
        Self { name: "fleet", ..self.clone() }
    }

    /// The file with recent hash chains of the node's backends, in the same directory.
    pub(crate) fn of_chains(&self) -> Self {
        Self { name: "chains", ..self.clone() }
    }

    /// The file with recent hash chains of the node's services, in the same directory.
    pub(crate) fn of_service_chains(&self) -> Self {
        Self { name: "service-chains", ..self.clone() }
    }

    /// The file with the queries that show what backends fail to save, in the same directory.
    pub(crate) fn of_witnesses(&self) -> Self {
        Self { name: "witnesses", ..self.clone() }
    }

    /// The file about deleted clusters, in the same directory.
    pub(crate) fn of_deletions(&self) -> Self {
        Self { name: "deletions", ..self.clone() }
    }

    /// Reads the file, if there is one, and removes what an interrupted write has left.
    pub(crate) fn recover<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        files::remove_files(&SystemDisk, &self.log_dir, |name| {
            files::is_temporary(name) && name.starts_with(self.name)
        })?;
        self.read()
    }

    /// Reads the file, if there is one.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        record::read(&SystemDisk, &self.path())
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.log_dir.join(self.name)
    }

    /// Replaces the file, atomically and durably.
    pub(crate) fn write(&self, hints: &impl Serialize) -> Result<(), StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
        record::write(&disk, self.path(), hints)
    }
}

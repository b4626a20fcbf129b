//! The file with what a node remembers about clusters on other nodes. No promise of Raft depends on it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::files;
use crate::store::{StoreError, record};

const FILE: &str = "hints";

/// The file in a log directory that this process has locked.
#[derive(Clone)]
pub(crate) struct HintFile {
    log_dir: PathBuf,
}

impl HintFile {
    pub(crate) fn in_dir(log_dir: &Path) -> Self {
        Self { log_dir: log_dir.to_owned() }
    }

    /// Reads the file, if there is one, and removes what an interrupted write has left.
    pub(crate) fn recover<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        files::remove_files(&SystemDisk, &self.log_dir, |name| files::is_temporary(name) && name.starts_with(FILE))?;
        self.read()
    }

    /// Reads the file, if there is one.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        record::read(&SystemDisk, &self.path())
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.log_dir.join(FILE)
    }

    /// Replaces the file, atomically and durably.
    pub(crate) fn write(&self, hints: &impl Serialize) -> Result<(), StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
        record::write(&disk, self.path(), hints)
    }
}

//! Why the past cannot be run.

use crate::archive::ArchiveError;
use crate::machine::{Fault, StartError};
use crate::server::workers::restoration::contradiction::Contradiction;
use crate::service;
use crate::store::{BackupError, StoreError};
use crate::tools::data::DataError;
use crate::types::Index;

#[derive(Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    /// The source does not have the moment. The text says which ones it has.
    #[error("{0}")]
    NotCovered(String),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{name} cannot be used: {error}")]
    Backup { name: String, error: BackupError },
    #[error("{0}")]
    Engine(String),
    #[error("the state cannot be restored: {0}")]
    Start(#[from] StartError),
    #[error("entries {from} to {to} cannot be applied: {fault}")]
    Apply { from: Index, to: Index, fault: Fault },
    #[error(transparent)]
    Diverged(Contradiction),
    #[error("the new build cannot take over the state at entry {at}: {reason}")]
    Refused { at: Index, reason: String },
    #[error("the state cannot be read: {0}")]
    State(#[from] service::StoreError),
    #[error("the state cannot be kept in the temporary directory, which TMPDIR selects: {0}")]
    Store(#[from] StoreError),
    /// Rows were requested of a backend.
    #[error("{0}")]
    NoRows(&'static str),
    #[error(transparent)]
    Export(#[from] DataError),
    /// The deleted items cannot be collected or converted.
    #[error("{0}")]
    Deleted(String),
    /// A script has given no result.
    #[error("{0}")]
    Script(String),
}

/// The caller fills in the [name](Self::in_backup).
impl From<BackupError> for HistoryError {
    fn from(error: BackupError) -> Self {
        Self::Backup { name: String::new(), error }
    }
}

impl HistoryError {
    /// Names the backup that was being read.
    pub(super) fn in_backup(self, backup: &str) -> Self {
        match self {
            Self::Backup { error, .. } => Self::Backup { name: backup.to_owned(), error },
            error => error,
        }
    }
}

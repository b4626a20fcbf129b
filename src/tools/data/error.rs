//! Why data cannot be exported, or a file cannot be read. A mistake in one of its lines is a `Mistake` instead.

use crate::store::StoreError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DataError {
    /// A file, a key or a format that the caller has named is unsuitable.
    #[error("{0}")]
    Usage(String),
    #[error("a CSV file holds one table: name it with --table")]
    CsvNeedsTable,
    /// There is no such file or table.
    #[error("{0}")]
    Absent(String),
    /// No file was written, and nothing was imported.
    #[error("{0}")]
    Failed(String),
    /// An export cannot be saved.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The metadata of a CSV file cannot be saved.
    #[error("{0}; the CSV was written, but needs that file")]
    Metadata(StoreError),
}

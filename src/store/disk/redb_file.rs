//! Helpers for the store's two kinds of redb file: the log and the states of services.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use redb::backends::FileBackend;
use redb::{Database, DatabaseError, TableDefinition};

use super::copy_on_write::CopyOnWriteFile;
use super::verified_storage;
use crate::store::StoreError;

/// The table in which each database keeps its format version and other named values.
pub(in crate::store) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

/// The size of the page cache of a read-only database, in bytes.
const CACHE_BYTES: usize = 64 << 20;

/// Calls `act` on the database at `path` and turns a panic into an error: redb panics on some damage.
pub(in crate::store) fn catch_panics<T>(
    path: &Path,
    act: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Err(StoreError::corrupt(path, format!("the database panicked: {}", text.unwrap_or("no reason is given"))))
    })
}

/// Opens a database that no node has open, without writing to it. Crash repairs happen in memory. With `is_checked`,
/// every page is verified first, which the log requires.
pub(in crate::store) fn open_read_only(path: &Path, is_checked: bool) -> Result<Database, StoreError> {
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
    File::open(path).map(FileBackend::new).map_err(StoreError::io(path, "open"))
}

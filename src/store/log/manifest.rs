//! The manifest: the database records which files must exist beside it, so a missing or truncated one is detected.
//!
//! The database is created first. Once the other files are durable, the `manifest` row of the `meta` table records the
//! size of the WAL in bytes, little-endian. The WAL never shrinks. A log from an earlier release gets the row when this
//! release opens it, and earlier releases ignore the row.

use std::path::Path;

use redb::{Database, ReadableDatabase, ReadableTable};

use super::high_water_mark::{self, HighWaterMarkFile};
use super::wal;
use crate::store::StoreError;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files;
use crate::store::disk::redb_file::{META, catch_panics};

const META_MANIFEST: &str = "manifest";

/// If the database at `path` has a manifest, checks that the files beside it exist and are not truncated.
pub(in crate::store) fn check(disk: &dyn Disk, database: &Database, path: &Path) -> Result<(), StoreError> {
    let Some(wal_bytes) = read(database, path)? else { return Ok(()) };
    for (path, least_bytes) in
        [(wal::path_beside(path), wal_bytes), (high_water_mark::path_beside(path), high_water_mark::SIZE_BYTES)]
    {
        match files::size_bytes(disk, &path)? {
            None => return Err(StoreError::corrupt(&path, "it is missing")),
            Some(found) if found < least_bytes => {
                return Err(StoreError::corrupt(&path, format!("it has {found} bytes of {least_bytes}")));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Records in the database that the other files exist. `wal_bytes` is the size of the WAL, which must be durable.
pub(in crate::store) fn complete(
    database: &Database,
    path: &Path,
    head: &HighWaterMarkFile,
    wal_bytes: u64,
) -> Result<(), StoreError> {
    if read(database, path)? == Some(wal_bytes) {
        return Ok(());
    }
    head.make_durable()?;
    catch_panics(path, || write(database, wal_bytes).map_err(StoreError::database(path)))
}

/// Returns an error if the database is missing but other log files exist. The database is created first, so it must
/// have been lost.
pub(in crate::store) fn refuse_lost_database(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    for other in [wal::path_beside(path), high_water_mark::path_beside(path)] {
        if files::size_bytes(disk, &other)?.is_some() {
            let reason = format!("it is missing, but {} exists", other.display());
            return Err(StoreError::corrupt(path, reason));
        }
    }
    Ok(())
}

fn read(database: &Database, path: &Path) -> Result<Option<u64>, StoreError> {
    let transaction = database.begin_read().map_err(StoreError::database(path))?;
    let meta = transaction.open_table(META).map_err(StoreError::database(path))?;
    let Some(size) = meta.get(META_MANIFEST).map_err(StoreError::database(path))? else { return Ok(None) };
    let size =
        size.value().try_into().map_err(|_| StoreError::corrupt(path, "its manifest is not a number of 8 bytes"))?;
    Ok(Some(u64::from_le_bytes(size)))
}

fn write(database: &Database, wal_bytes: u64) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    transaction.open_table(META)?.insert(META_MANIFEST, wal_bytes.to_le_bytes().as_slice())?;
    Ok(transaction.commit()?)
}

//! The database file of the log: its version, the node that it belongs to, and its batches.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use redb::{
    AccessGuard, CompactionMode, Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition,
};

use super::format::{self, Damage};
use crate::store::disk::file_system::Disk;
use crate::store::disk::redb_file::{META, catch_panics};
use crate::store::disk::space_wait::{SpaceWait, SpaceWaitStorage};
use crate::store::disk::{files, verified_storage};
use crate::store::{StoreError, StoreOptions};
use crate::types::{NodeAddr, ParseError};

/// `seq -> batch`. New batches go to the right edge of the tree, regardless of the peers that they belong to.
pub(in crate::store) const BATCHES: TableDefinition<u64, &[u8]> = TableDefinition::new("rounds");

/// The batches as of one commit.
pub(in crate::store) type BatchTable = ReadOnlyTable<u64, &'static [u8]>;

/// Keys in the `meta` table: the format version, and the node that owns the database.
const META_VERSION: &str = "version";
pub(in crate::store) const META_NODE: &str = "node";

/// The version of the tables. Batches are versioned separately.
const VERSION: u32 = 1;

pub(crate) const FILE_NAME: &str = "log.redb";
/// The file's name until it is complete.
const NEW_FILE_NAME: &str = "log.redb.tmp";

/// The path of a node's database.
pub(in crate::store) fn path_in(log_dir: &Path) -> PathBuf {
    log_dir.join(FILE_NAME)
}

/// Creates the database of a new node under a temporary name and renames it: redb never opens a file whose creation was
/// interrupted.
pub(in crate::store) fn create(
    disk: &Arc<dyn Disk>,
    options: &StoreOptions,
    space_wait: &Arc<SpaceWait>,
    path: &Path,
) -> Result<(), StoreError> {
    let temporary = path.with_file_name(NEW_FILE_NAME);
    files::remove_file(disk.as_ref(), &temporary)?;
    let database = open_file(disk, options.cache_bytes / 2, space_wait, &temporary)?;
    initialize(&database, &options.node).map_err(StoreError::database(&temporary))?;
    database.close().map_err(StoreError::database(&temporary))?;
    files::rename(disk.as_ref(), &temporary, path)
}

/// Opens the file of a database. `cache_bytes` is the size of its page cache.
pub(in crate::store) fn open_file(
    disk: &Arc<dyn Disk>,
    cache_bytes: usize,
    space_wait: &Arc<SpaceWait>,
    path: &Path,
) -> Result<Database, StoreError> {
    let storage = disk.open_storage(path).map_err(StoreError::io(path, "open"))?;
    let storage = SpaceWaitStorage::new(storage, Arc::clone(space_wait));
    verified_storage::open_checked(storage, cache_bytes).map_err(StoreError::database(path))
}

/// Reads the address of the node that the database belongs to, after checking the format version.
pub(in crate::store) fn read_node(database: &Database, path: &Path) -> Result<NodeAddr, StoreError> {
    let version = read_meta(database, path, META_VERSION)?;
    let version: [u8; 4] =
        version.try_into().map_err(|_| StoreError::corrupt(path, "its version is not a number of 4 bytes"))?;
    let found = u32::from_le_bytes(version);
    if found != VERSION {
        return Err(StoreError::UnknownVersion { path: path.to_owned(), found, supported: VERSION });
    }
    let node = read_meta(database, path, META_NODE)?;
    let node = String::from_utf8_lossy(&node).parse();
    node.map_err(|error: ParseError| StoreError::corrupt(path, format!("its node address is invalid: {error}")))
}

fn initialize(database: &Database, node: &NodeAddr) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut meta = transaction.open_table(META)?;
        meta.insert(META_VERSION, VERSION.to_le_bytes().as_slice())?;
        meta.insert(META_NODE, node.as_str().as_bytes())?;
        transaction.open_table(BATCHES)?;
    }
    Ok(transaction.commit()?)
}

fn read_meta(database: &Database, path: &Path, name: &str) -> Result<Vec<u8>, StoreError> {
    let transaction = database.begin_read().map_err(StoreError::database(path))?;
    let meta = transaction.open_table(META).map_err(|error| match error {
        redb::TableError::TableDoesNotExist(_) => {
            StoreError::corrupt(path, "it is a database, but not the log of a node")
        }
        error => StoreError::database(path)(error),
    })?;
    let value = meta.get(name).map_err(StoreError::database(path))?.map(|value| value.value().to_vec());
    value.ok_or_else(|| StoreError::corrupt(path, format!("it has no {name}")))
}

/// A flush: batches to copy from the WAL to the database, and old batches to delete.
///
/// Invariants: the batches have consecutive keys, and the last one is newer than all that are deleted.
#[derive(Debug)]
pub(in crate::store) struct Flush {
    /// The batches that follow those in the database, with their keys.
    pub(in crate::store) batches: Vec<(u64, Bytes)>,
    /// All batches up to this key are obsolete and are deleted. 0 deletes nothing.
    pub(in crate::store) purged_through: u64,
}

/// Writes a flush to the database at `path`, committing after every `step_bytes` of batches. Everything is durable on
/// return. After an error, a prefix of the batches might be durable.
pub(in crate::store) fn apply_flush(
    database: &Database,
    path: &Path,
    flush: &Flush,
    step_bytes: u64,
) -> Result<BatchTable, StoreError> {
    debug_assert!(flush.batches.is_sorted_by(|(seq, _), (next, _)| seq + 1 == *next), "a flush has no gap");
    debug_assert!(
        flush.batches.last().is_none_or(|(last, _)| flush.purged_through < *last),
        "a purge keeps the newest batch"
    );

    let mut remaining = &flush.batches[..];
    while !remaining.is_empty() {
        let mut size_bytes = 0;
        let in_step = remaining.iter().take_while(|(_, batch)| {
            let has_room = size_bytes < step_bytes;
            size_bytes += batch.len() as u64;
            has_room
        });
        let (step, rest) = remaining.split_at(in_step.count());
        assert!(!step.is_empty(), "each step writes a batch");

        // Purge only in the final step: the last batch holds the live entries of the purged batches.
        let purged_through = rest.is_empty().then_some(flush.purged_through);
        catch_panics(path, || insert(database, step, purged_through).map_err(StoreError::database(path)))?;
        remaining = rest;
    }
    latest(database, path)
}

fn insert(database: &Database, batches: &[(u64, Bytes)], purged_through: Option<u64>) -> Result<(), redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    {
        let mut table = transaction.open_table(BATCHES)?;
        for (seq, batch) in batches {
            table.insert(seq, &batch[..])?;
        }
        if let Some(through) = purged_through.filter(|through| *through > 0) {
            table.retain_in(..=through, |_, _| false)?;
        }
    }
    Ok(transaction.commit()?)
}

/// Compacts the file at `path` by moving batches into free pages at its front and truncating it. The database must have
/// no readers.
pub(in crate::store) fn compact(database: &mut Database, path: &Path) -> Result<(), StoreError> {
    catch_panics(path, || database.compact(CompactionMode::Balanced).map(drop).map_err(StoreError::database(path)))
}

/// The batches as of the latest commit.
pub(in crate::store) fn latest(database: &Database, path: &Path) -> Result<BatchTable, StoreError> {
    catch_panics(path, || {
        let transaction = database.begin_read().map_err(StoreError::database(path))?;
        transaction.open_table(BATCHES).map_err(StoreError::database(path))
    })
}

/// Reads a batch.
pub(in crate::store) fn batch<'a>(
    table: &'a BatchTable,
    path: &Path,
    seq: u64,
) -> Result<AccessGuard<'a, &'static [u8]>, StoreError> {
    let row = catch_panics(path, || table.get(seq).map_err(StoreError::database(path)))?;
    row.ok_or_else(|| damaged(path, seq, Damage::Content("it is missing".to_owned())))
}

/// The error for a damaged batch.
pub(in crate::store) fn damaged(path: &Path, seq: u64, damage: Damage) -> StoreError {
    match damage {
        Damage::Version(found) => {
            StoreError::UnknownVersion { path: path.to_owned(), found: found.into(), supported: format::VERSION.into() }
        }
        Damage::Content(reason) => StoreError::CorruptBatch { path: path.to_owned(), seq, reason },
    }
}

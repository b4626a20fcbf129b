//! The database file of the log: its version, the node that it belongs to, and its batches.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use redb::{AccessGuard, Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};

use super::format::{self, Damage};
use super::high_water_mark::HighWaterMarkFile;
use super::recovery::{Recovered, Recovery};
use super::wal;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files::{self, AtomicFile};
use crate::store::disk::page_cache;
use crate::store::disk::space_wait::{SpaceWait, SpaceWaitStorage};
use crate::store::disk::verified_storage;
use crate::store::log::manifest;
use crate::store::log::offline_changes;
use crate::store::{Snapshots, StoreError, StoreOptions};
use crate::types::{NodeAddr, ParseError};

/// `seq -> batch`. New batches go to the right edge of the tree, regardless of the peers that they belong to.
pub(in crate::store) const BATCHES: TableDefinition<u64, &[u8]> = TableDefinition::new("rounds");

/// The batches as of one commit.
pub(in crate::store) type BatchTable = ReadOnlyTable<u64, &'static [u8]>;

/// Keys in the `meta` table: the format version, and the node that owns the database.
pub(in crate::store) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
const META_VERSION: &str = "version";
pub(in crate::store) const META_NODE: &str = "node";

/// The version of the tables. Batches are versioned separately.
const VERSION: u32 = 1;

pub(in crate::store) const FILE_NAME: &str = "log.redb";
/// The file's name until it is complete.
const NEW_FILE_NAME: &str = "log.redb.tmp";

/// A file in the snapshot directory that names the owning node. It is written after the log is created, so a node that
/// has lost its log reports an error instead of starting as a new node.
pub(in crate::store) const OWNER_FILE_NAME: &str = "node";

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

/// The path of a node's database.
pub(in crate::store) fn path_in(log_dir: &Path) -> PathBuf {
    log_dir.join(FILE_NAME)
}

/// Opens the node's database, or creates it for a new node.
///
/// Verifies every page now, since opening reads all batches anyway, and again on each later read.
///
/// Once `space_wait` is enabled, writes to the database wait for disk space.
pub(in crate::store) fn open(
    disk: &Arc<dyn Disk>,
    options: &StoreOptions,
    space_wait: &Arc<SpaceWait>,
    path: &Path,
) -> Result<Database, StoreError> {
    files::create_dir(disk.as_ref(), &options.log_dir)?;
    files::create_dir(disk.as_ref(), &options.snapshot_dir)?;
    page_cache::drop_stale(disk.as_ref(), &options.log_dir, &options.snapshot_dir)?;
    match files::size_bytes(disk.as_ref(), path)? {
        None => {
            refuse_lost_log(disk.as_ref(), options)?;
            manifest::refuse_lost_database(disk.as_ref(), path)?;
            create(disk, options, space_wait, path)?;
        }
        // redb would treat it as a new database.
        Some(0) => return Err(StoreError::corrupt(path, "it is empty")),
        Some(_) => {}
    }
    // The process that created or renamed it may have been killed before it synced the directory.
    files::sync_dir(disk.as_ref(), &options.log_dir)?;
    let database = open_file(disk, options.cache_bytes / 2, space_wait, path)?;
    check_node(&options.log_dir, read_node(&database, path)?.to_string(), &options.node)?;
    check_owner(disk.as_ref(), &options.snapshot_dir, &options.node)?;
    if read_owner(disk.as_ref(), &options.snapshot_dir)?.is_none() {
        write_owner(disk, &options.snapshot_dir, &options.node)?;
    }
    Ok(database)
}

/// Creates the database of a new node under a temporary name and renames it: redb never opens a file whose creation was
/// interrupted.
fn create(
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

/// Whether a node has used the directory for its snapshots.
pub(in crate::store) fn has_snapshots(disk: &dyn Disk, snapshot_dir: &Path) -> Result<bool, StoreError> {
    Ok(read_owner(disk, snapshot_dir)?.is_some() || Snapshots::any(disk, snapshot_dir)?)
}

/// Checks that the snapshot directory belongs to this node or names no owner.
pub(in crate::store) fn check_owner(disk: &dyn Disk, snapshot_dir: &Path, node: &NodeAddr) -> Result<(), StoreError> {
    read_owner(disk, snapshot_dir)?.map_or(Ok(()), |found| check_node(snapshot_dir, found, node))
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

/// Refuses to start a node without a log on a directory that holds snapshots, because it would delete them.
fn refuse_lost_log(disk: &dyn Disk, options: &StoreOptions) -> Result<(), StoreError> {
    check_owner(disk, &options.snapshot_dir, &options.node)?;
    if !has_snapshots(disk, &options.snapshot_dir)? {
        return Ok(());
    }
    Err(StoreError::LogMissing { log_dir: options.log_dir.clone(), snapshot_dir: options.snapshot_dir.clone() })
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

pub(in crate::store) fn check_node(dir: &Path, found: String, expected: &NodeAddr) -> Result<(), StoreError> {
    if found == expected.as_str() {
        return Ok(());
    }
    Err(StoreError::OtherNode { dir: dir.to_owned(), found, expected: expected.clone() })
}

fn read_owner(disk: &dyn Disk, snapshot_dir: &Path) -> Result<Option<String>, StoreError> {
    let content = files::read(disk, &snapshot_dir.join(OWNER_FILE_NAME))?;
    Ok(content.map(|bytes| String::from_utf8_lossy(&bytes).trim_end().to_owned()))
}

pub(in crate::store) fn write_owner(
    disk: &Arc<dyn Disk>,
    snapshot_dir: &Path,
    node: &NodeAddr,
) -> Result<(), StoreError> {
    let mut draft = AtomicFile::create(disk, snapshot_dir.join(OWNER_FILE_NAME))?;
    draft.write(format!("{node}\n").as_bytes())?;
    draft.publish()?;
    Ok(())
}

/// Reads and verifies every batch: first those in the database at `path`, then those that are only in the WAL.
pub(in crate::store) fn recover(disk: &dyn Disk, database: &Database, path: &Path) -> Result<Recovered, StoreError> {
    let transaction = database.begin_read().map_err(StoreError::database(path))?;
    let table = transaction.open_table(BATCHES).map_err(StoreError::database(path))?;
    let first = table.first().map_err(StoreError::database(path))?;
    let mut recovery = Recovery::new(first.map_or(1, |(seq, _)| seq.value()));
    for row in table.range::<u64>(..).map_err(StoreError::database(path))? {
        let (seq, batch) = row.map_err(StoreError::database(path))?;
        let seq = seq.value();
        recovery.batch(seq, batch.value()).map_err(|damage| damaged(path, seq, damage))?;
    }
    manifest::check(disk, database, path)?;
    let newest = HighWaterMarkFile::read(disk, path)?;
    check_end(path, recovery.next_seq(), newest.last_flushed)?;
    let wal_path = wal::path_beside(path);
    let wal = wal::read(disk, &wal_path, recovery.next_seq())?;
    for (seq, batch) in &wal {
        recovery.batch(*seq, batch).map_err(|damage| damaged(&wal_path, *seq, damage))?;
    }
    check_end(&wal_path, recovery.next_seq(), newest.batch)?;
    let changes = offline_changes::read(database, path)?;
    recovery.finish(wal, changes).map_err(|reason| StoreError::corrupt(path, reason))
}

/// Checks that a file has not lost a batch that is known to have been durable in it.
pub(in crate::store) fn check_end(path: &Path, next_seq: u64, newest: u64) -> Result<(), StoreError> {
    let last = next_seq - 1;
    if last < newest {
        let reason = format!("it ends with batch {last}, but batch {newest} was durable");
        return Err(StoreError::corrupt(path, reason));
    }
    Ok(())
}

/// A flush: batches to copy from the WAL to the database, and old batches to delete.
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
    let mut remaining = &flush.batches[..];
    while !remaining.is_empty() {
        let mut size_bytes = 0;
        let in_step = remaining.iter().take_while(|(_, batch)| {
            let has_room = size_bytes < step_bytes;
            size_bytes += batch.len() as u64;
            has_room
        });
        let (step, rest) = remaining.split_at(in_step.count());
        // Purge only in the final step: the last batch holds the live entries of the purged batches.
        let purged_through = Some(flush.purged_through).filter(|_| rest.is_empty());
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
    catch_panics(path, || database.compact().map(drop).map_err(StoreError::database(path)))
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

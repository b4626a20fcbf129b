//! The first steps of opening a store: evicting stale cached pages, and checking that both directories belong to this
//! node and that neither has lost its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::Database;

use super::disk::file_system::Disk;
use super::disk::space_wait::SpaceWait;
use super::disk::{files, page_cache};
use super::log::{database, high_water_mark, manifest, wal};
use super::snapshot_dir::owner::{check_owner, has_snapshots, read_owner, write_owner};
use super::{Components, Snapshots, StoreError, StoreOptions, rollback_detection};

/// Opens the node's database, or creates it for a new node.
///
/// Verifies every page now, since opening reads all batches anyway, and again on each later read.
///
/// Once `space_wait` is enabled, writes to the database wait for disk space.
pub(super) fn open_database(
    disk: &Arc<dyn Disk>,
    options: &StoreOptions,
    space_wait: &Arc<SpaceWait>,
    path: &Path,
) -> Result<Database, StoreError> {
    files::create_dir(disk.as_ref(), &options.log_dir)?;
    files::create_dir(disk.as_ref(), &options.snapshot_dir)?;
    drop_stale_pages(disk.as_ref(), &options.log_dir, &options.snapshot_dir)?;

    match files::size_bytes(disk.as_ref(), path)? {
        None => {
            refuse_lost_log(disk.as_ref(), options)?;
            manifest::refuse_lost_database(disk.as_ref(), path)?;
            database::create(disk, options, space_wait, path)?;
        }
        // redb would treat it as a new database.
        Some(0) => return Err(StoreError::corrupt(path, "it is empty")),
        Some(_) => {}
    }

    // The process that created or renamed it may have been killed before it synced the directory.
    files::sync_dir(disk.as_ref(), &options.log_dir)?;
    let database = database::open_file(disk, options.cache_bytes / 2, space_wait, path)?;
    StoreError::check_node(&options.log_dir, database::read_node(&database, path)?.to_string(), &options.node)?;

    check_owner(disk.as_ref(), &options.snapshot_dir, &options.node)?;
    Ok(database)
}

/// Names the node as the owner of a snapshot directory that has none. It must have the snapshots that the log needs.
pub(super) fn claim_snapshot_dir(disk: &Arc<dyn Disk>, options: &StoreOptions) -> Result<(), StoreError> {
    if read_owner(disk.as_ref(), &options.snapshot_dir)?.is_none() {
        write_owner(disk, &options.snapshot_dir, &options.node)?;
    }
    Ok(())
}

/// Refuses to start a node without a log on a directory that holds snapshots, because it would delete them.
fn refuse_lost_log(disk: &dyn Disk, options: &StoreOptions) -> Result<(), StoreError> {
    check_owner(disk, &options.snapshot_dir, &options.node)?;
    if !has_snapshots(disk, &options.snapshot_dir)? {
        return Ok(());
    }
    Err(StoreError::LogMissing { log_dir: options.log_dir.clone(), snapshot_dir: options.snapshot_dir.clone() })
}

/// Makes later reads of the store come from the disk: see [`page_cache`]. Complete snapshots stay cached, because each
/// was synced before it got its name, and rereading gigabytes would take seconds. If a node has the files open, the
/// only effect on it is slower reads for a while.
pub(super) fn drop_stale_pages(disk: &dyn Disk, log_dir: &Path, snapshot_dir: &Path) -> Result<(), StoreError> {
    let database = database::path_in(log_dir);
    // These files are small, and written until the store is closed.
    page_cache::drop_file(disk, &wal::path_beside(&database))?;
    page_cache::drop_file(disk, &high_water_mark::path_beside(&database))?;
    rollback_detection::paths_in(log_dir).iter().try_for_each(|path| page_cache::drop_file(disk, path))?;
    if page_cache::was_closed(disk, &database) {
        return Ok(());
    }
    page_cache::drop_file(disk, &database)?;
    let mut files: Vec<PathBuf> = Snapshots::unsynced_files(disk, snapshot_dir)?;
    files.extend(Components::files(disk, log_dir)?);
    files.iter().try_for_each(|path| page_cache::drop_file(disk, path))
}

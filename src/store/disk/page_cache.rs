//! Evicts pages that might differ from the disk from the OS page cache.
//!
//! After a failed fsync, ext4, XFS and btrfs mark the pages clean. Until the next unmount, every process then reads
//! data that was never written, and a log that continues from there refers to pages that are not on the disk. That is
//! why the node stops after a failed sync, and why the store writes its files back and evicts them before it reads
//! them.
//!
//! A large database is much faster to read from the cache, so it stays cached if the disk itself shows a clean
//! shutdown. redb durably marks its file as in use before it writes anything else, and clears the mark once everything
//! is synced.

use std::io;
use std::path::Path;

use super::file_system::Disk;
use super::page_format::MAGIC;
use crate::store::StoreError;

/// The flags that say which of two headers is valid and how it was committed. Any other flag means that redb did not
/// finish something.
const REDB_HARMLESS_FLAGS: u8 = 0b101;

/// Makes later reads of a file come from the disk. A missing file is not an error.
pub(in crate::store) fn drop_file(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    match disk.drop_cache(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let with_advice =
                io::Error::new(error.kind(), format!("{error}; check the disk, then start the node again"));
            Err(StoreError::io(path, "write back the cached pages of")(with_advice))
        }
        _ => Ok(()),
    }
}

/// Whether the disk itself says that the database was synced and closed. False if it can only be read through the
/// cache.
pub(in crate::store) fn was_closed(disk: &dyn Disk, database: &Path) -> bool {
    let mut start = [0; MAGIC.len() + 1];
    let is_read = disk.read_uncached(database, &mut start).is_ok_and(|count| count == start.len());
    is_read && says_closed(&start)
}

/// Whether a database with these first bytes was closed.
fn says_closed(start: &[u8]) -> bool {
    let flags = start.strip_prefix(&MAGIC).and_then(<[u8]>::first);
    flags.is_some_and(|flags| flags & !REDB_HARMLESS_FLAGS == 0)
}

#[cfg(test)]
mod tests {
    use redb::{Database, TableDefinition};

    use super::*;

    #[test]
    fn a_database_says_whether_it_was_closed() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("log.redb");
        for key in 0..3 {
            let database = Database::create(&path).unwrap();
            assert!(!says_closed(&std::fs::read(&path).unwrap()));
            let transaction = database.begin_write().unwrap();
            transaction.open_table(TableDefinition::<u64, u64>::new("table")).unwrap().insert(key, key).unwrap();
            transaction.commit().unwrap();
            assert!(!says_closed(&std::fs::read(&path).unwrap()));
            drop(database);
            assert!(says_closed(&std::fs::read(&path).unwrap()));
        }
        assert!(!says_closed(&[]) && !says_closed(&[0; 64]));
    }
}

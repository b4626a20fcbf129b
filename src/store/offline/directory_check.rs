//! Checks whether a node could start on its directories, without changing anything.

use std::fs;
use std::io;
use std::path::Path;

use crate::store::disk::file_system::SystemDisk;
use crate::store::disk::files;
use crate::store::log::{database, high_water_mark, manifest, wal};
use crate::store::snapshot::archive;
use crate::store::snapshot_dir::owner::{self, has_snapshots};
use crate::store::{ReadOnlyLog, StoreError, components, peer_dir, rollback_detection};
use crate::sys::permissions::{self, Access};
use crate::types::NodeAddr;

/// The directory in `log_dir` where a node caches the machine code of components.
pub(crate) const COMPILED_FOLDER: &str = "compiled";

/// The fixed names of the files that a node keeps at the top of its two directories, which can be the same directory.
const OWN_NAMES: [&str; 10] = [
    COMPILED_FOLDER,
    archive::DIR_NAME,
    components::DIR_NAME,
    database::FILE_NAME,
    owner::OWNER_FILE_NAME,
    high_water_mark::FILE_NAME,
    rollback_detection::ALONE_FILE,
    rollback_detection::OWN_FILE,
    rollback_detection::SEEN_FILE,
    wal::FILE_NAME,
];

/// Checks that a node with this address could use these directories: they must be new or its own, complete, undamaged,
/// and accessible to this process. Reads the whole log, as startup does. Returns whether a node currently has the
/// directories open, in which case the log cannot be checked.
///
/// # Errors
/// The error with which [`Store::open`](crate::store::Store::open) would fail.
pub fn check_folders(log_dir: &Path, snapshot_dir: &Path, node: &NodeAddr) -> Result<bool, StoreError> {
    check_access(log_dir)?;
    check_access(snapshot_dir)?;
    owner::check_owner(&SystemDisk, snapshot_dir, node)?;
    match ReadOnlyLog::open(log_dir) {
        Ok(log) => log.check_node(log_dir, node).map(|()| false),
        Err(StoreError::InUse { .. }) => Ok(true),
        Err(StoreError::NothingThere { .. }) if has_snapshots(&SystemDisk, snapshot_dir)? => {
            Err(StoreError::LogMissing { log_dir: log_dir.to_owned(), snapshot_dir: snapshot_dir.to_owned() })
        }
        Err(StoreError::NothingThere { .. }) => {
            manifest::refuse_lost_database(&SystemDisk, &database::path_in(log_dir)).map(|()| false)
        }
        Err(error) => Err(error),
    }
}

/// Checks that this process may use a directory and the node's files directly in it, or may create it.
fn check_access(dir: &Path) -> Result<(), StoreError> {
    if !dir.try_exists().map_err(StoreError::io(dir, "open"))? {
        let here = Path::new(".");
        let mut above = dir.ancestors().skip(1).map(|above| if above.as_os_str().is_empty() { here } else { above });
        let nearest = above.find(|above| above.exists()).unwrap_or(here);
        return may_use(nearest, Access::AddEntries).map_err(StoreError::io(dir, "create"));
    }

    may_use(dir, Access::ManageEntries).map_err(StoreError::io(dir, "write to"))?;
    for entry in fs::read_dir(dir).map_err(StoreError::io(dir, "read"))? {
        let entry = entry.map_err(StoreError::io(dir, "read"))?;
        if !entry.file_name().to_str().is_some_and(is_own) {
            continue;
        }
        let path = entry.path();
        permissions::check_access(&path, Access::ReadAndWrite).map_err(StoreError::io(&path, "write to"))?;
    }
    Ok(())
}

/// Whether a node uses a file with this name. It ignores others, such as `lost+found` at the root of a volume.
fn is_own(name: &str) -> bool {
    OWN_NAMES.contains(&name) || files::is_temporary(name) || peer_dir::parse_name(name).is_some()
}

fn may_use(dir: &Path, access: Access) -> io::Result<()> {
    if !dir.is_dir() {
        return Err(io::Error::new(io::ErrorKind::NotADirectory, format!("{} is not a directory", dir.display())));
    }
    permissions::check_access(dir, access)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Completion, DurableSink, Store, StoreOptions};

    struct Ignore;

    impl DurableSink for Ignore {
        fn durable(&mut self, _completions: Vec<Completion>) {}
        fn failed(&mut self, error: StoreError) {
            panic!("{error}");
        }
    }

    #[test]
    fn only_the_files_of_the_node_must_be_accessible() {
        let directory = tempfile::tempdir().unwrap();
        // Unlike permissions, a dangling link also stops root.
        let add_inaccessible = |name| std::os::unix::fs::symlink("nowhere", directory.path().join(name)).unwrap();
        let check = || check_folders(directory.path(), directory.path(), &"h:1".parse().unwrap());
        add_inaccessible("lost+found");
        add_inaccessible(".snapshot");
        assert!(!check().unwrap());
        add_inaccessible(COMPILED_FOLDER);
        assert!(matches!(check(), Err(StoreError::Io { .. })));
    }

    #[test]
    fn a_check_refuses_what_a_start_would_refuse_and_creates_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let log_dir = directory.path().join("a/log");
        let snapshot_dir = directory.path().join("a/snapshots");
        let [node, other] = ["h:1", "h:2"].map(|node| node.parse::<NodeAddr>().unwrap());
        let check = |node: &NodeAddr| check_folders(&log_dir, &snapshot_dir, node);
        assert!(!check(&node).unwrap());
        assert!(!directory.path().join("a").exists());

        let options = StoreOptions {
            log_dir: log_dir.clone(),
            snapshot_dir: snapshot_dir.clone(),
            node: node.clone(),
            cache_bytes: 1 << 20,
            max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
            snapshot_backup_count: 0,
        };
        let (store, _) = Store::open(options, Box::new(Ignore)).unwrap();
        assert!(check(&node).unwrap(), "the node runs");
        assert!(matches!(check(&other), Err(StoreError::OtherNode { .. })));
        store.close();
        assert!(!check(&node).unwrap());
        for entry in [&log_dir, &snapshot_dir].into_iter().flat_map(|dir| fs::read_dir(dir).unwrap()) {
            let name = entry.unwrap().file_name();
            assert!(is_own(name.to_str().unwrap()), "{name:?} would not be checked");
        }
        fs::remove_file(snapshot_dir.join(owner::OWNER_FILE_NAME)).unwrap();
        assert!(matches!(check(&other), Err(StoreError::OtherNode { .. })), "the log names its node, too");
        fs::remove_file(database::path_in(&log_dir)).unwrap();
        assert!(matches!(check(&node), Err(StoreError::Corrupt { .. })));

        let file = directory.path().join("file");
        fs::write(&file, "").unwrap();
        for taken in [&file, &file.join("log")] {
            let refused = check_folders(taken, &snapshot_dir, &node);
            assert!(matches!(refused, Err(StoreError::Io { .. })), "{refused:?}");
        }
    }
}

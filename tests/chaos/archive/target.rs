//! The directory to which all nodes archive. It is on its own tmpfs, which the faults of disks do not affect.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::{disk, shell};

/// Enough for a run of many hours. A tmpfs takes memory only for what it holds.
const TARGET_BYTES: u64 = 4 << 30;

/// A mounted target. It is unmounted when dropped.
pub struct ArchiveTarget {
    mounted: PathBuf,
}

impl ArchiveTarget {
    /// Creates and mounts a target in `dir`.
    pub fn mount_new(dir: &Path) -> Result<Self, String> {
        let mounted = dir.join("archives");
        disk::mount_tmpfs(&mounted, TARGET_BYTES)?;
        let target = Self { mounted };
        fs::create_dir(target.path()).map_err(|error| target.describe(&error))?;
        Ok(target)
    }

    /// Returns the directory that the nodes know.
    pub fn path(&self) -> PathBuf {
        self.mounted.join("target")
    }

    /// Copies all archives to a new directory.
    pub fn copy_to(&self, to: &Path) -> Result<(), String> {
        shell::run("cp", &["-r".as_ref(), self.path().as_os_str(), to.as_os_str()]).map(drop)
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.path().display())
    }
}

impl Drop for ArchiveTarget {
    fn drop(&mut self) {
        if let Err(error) = disk::unmount(&self.mounted) {
            eprintln!("cannot remove the archive target: {error}");
        }
    }
}

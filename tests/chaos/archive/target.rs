//! The directory to which all nodes archive. It is on its own tmpfs, which only its own outages affect.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use zraft_test_support::shell;

use crate::disk;

/// Enough for a run of many hours. A tmpfs takes memory only for what it holds.
const TARGET_BYTES: u64 = 4 << 30;

/// A mounted target. It is unmounted when dropped.
pub struct ArchiveTarget {
    mounted: PathBuf,
}

/// A way in which a target fails.
#[derive(Clone, Copy)]
pub enum Outage {
    /// The directory does not exist.
    Missing,
    /// A file is in its place.
    File,
    /// Its file system has only this much space. With a little, uploads fail halfway.
    Full { left_bytes: u64 },
}

/// An outage in progress. It ends when dropped.
pub struct ActiveOutage<'a>(&'a ArchiveTarget, Outage);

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

    /// Begins an outage.
    pub fn interrupt(&self, outage: Outage) -> Result<ActiveOutage<'_>, String> {
        let hide = || fs::rename(self.path(), self.hidden());
        match outage {
            Outage::Missing => hide().map_err(|error| self.describe(&error)),
            Outage::File => hide().and_then(|()| fs::write(self.path(), "")).map_err(|error| self.describe(&error)),
            Outage::Full { left_bytes } => disk::shrink_tmpfs(&self.mounted, left_bytes),
        }?;
        Ok(ActiveOutage(self, outage))
    }

    fn repair(&self, outage: Outage) -> Result<(), String> {
        let reveal = || fs::rename(self.hidden(), self.path());
        match outage {
            Outage::Missing => reveal().map_err(|error| self.describe(&error)),
            Outage::File => fs::remove_file(self.path()).and_then(|()| reveal()).map_err(|error| self.describe(&error)),
            Outage::Full { .. } => disk::resize_tmpfs(&self.mounted, TARGET_BYTES),
        }
    }

    /// Copies all archives to a new directory.
    pub fn copy_to(&self, to: &Path) -> Result<(), String> {
        shell::run("cp", &["-r".as_ref(), self.path().as_os_str(), to.as_os_str()]).map(drop)
    }

    fn hidden(&self) -> PathBuf {
        self.mounted.join("hidden")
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

impl Drop for ActiveOutage<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.repair(self.1) {
            eprintln!("the outage of the archive target continues: {error}");
        }
    }
}

//! Copies of a node's files, and cloned nodes that run from such copies.

use std::fs;
use std::path::{Path, PathBuf};

use crate::launch::ChildProcess;
use crate::shell;

/// A copy of a node's files. Removed when dropped.
pub struct FilesCopy(PathBuf);

impl FilesCopy {
    /// Copies a directory. It must not be modified during the copy.
    pub fn take(from: &Path, to: PathBuf) -> Result<Self, String> {
        let copy = Self(to);
        copy_dir(from, &copy.0)?;
        Ok(copy)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Replaces a directory with this copy and syncs it, since a power cut might follow.
    pub fn put_back(&self, to: &Path) -> Result<(), String> {
        fs::remove_dir_all(to).map_err(|error| format!("{}: {error}", to.display()))?;
        copy_dir(&self.0, to)?;
        shell::run("sync", &["-f".as_ref(), to.as_os_str()]).map(drop)
    }
}

impl Drop for FilesCopy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("cannot remove the copy in {}: {error}", self.0.display());
        }
    }
}

fn copy_dir(from: &Path, to: &Path) -> Result<(), String> {
    shell::run("cp", &["-a".as_ref(), from.as_os_str(), to.as_os_str()]).map(drop)
}

/// A clone that runs alongside the original node, from a copy of its files. Killed when dropped.
pub struct ClonedNode {
    /// Declared first, so that it is killed before its files are removed.
    _process: ChildProcess,
    log: PathBuf,
    _files: FilesCopy,
}

impl ClonedNode {
    /// Takes ownership of `process`, which is the only user of `files` and writes to `log`.
    pub fn new(process: ChildProcess, files: FilesCopy, log: PathBuf) -> Self {
        Self { _process: process, log, _files: files }
    }

    /// Returns the clone's log so far.
    pub fn log(&self) -> Result<String, String> {
        let log = fs::read(&self.log).map_err(|error| format!("{}: {error}", self.log.display()))?;
        Ok(String::from_utf8_lossy(&log).into_owned())
    }
}

//! A scratch directory for files that are not kept after a run: disks and clocks.

use std::fs;
use std::path::{Path, PathBuf};

use zraft_test_support::shell;

use crate::disk;

/// The prefix of scratch directory names. It is followed by the process ID of the run.
const PREFIX: &str = "zraft-chaos-";

/// The scratch directory of this run. It is removed when dropped, so unmount its disks first.
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn make() -> Result<Self, String> {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{PREFIX}{}", std::process::id()));
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Removes the directories of killed runs, including their disks.
pub fn remove_leftovers() -> Result<(), String> {
    let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let entries = fs::read_dir(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
    for entry in entries.flatten() {
        let (name, path) = (entry.file_name(), entry.path());
        let owner = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse().ok());
        if owner.is_some_and(|owner| !shell::is_other_alive(owner)) {
            disk::remove_leftovers(&path)?;
            fs::remove_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        }
    }
    Ok(())
}

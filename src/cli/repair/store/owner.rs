//! Gives the files that root creates in a node's directories to the node's user, who could not start without them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::cli::common::output::complain;
use crate::sys::user;

const ROOT: u32 = 0;

/// Changes the owner of the new files when it is dropped, so also after a failure.
pub(super) struct KeptOwner {
    dirs: [PathBuf; 2],
    /// The user and the group.
    owner: (u32, u32),
    /// What root owned before, such as `lost+found`.
    foreign: BTreeSet<PathBuf>,
}

impl KeptOwner {
    /// Returns `None` unless this is root, and `log_file` belongs to another user.
    pub(super) fn of(log_file: &Path, dirs: [PathBuf; 2]) -> Option<Self> {
        let owner = user::owner(&fs::metadata(log_file).ok()?);
        (user::id() == Some(ROOT) && owner.0 != ROOT).then(|| Self {
            foreign: files_of_root(&dirs).unwrap_or_default(),
            dirs,
            owner,
        })
    }

    fn give_back(&self) -> io::Result<()> {
        let files = files_of_root(&self.dirs)?;
        files.difference(&self.foreign).try_for_each(|path| user::set_owner(path, self.owner))
    }
}

impl Drop for KeptOwner {
    fn drop(&mut self) {
        if let Err(error) = self.give_back() {
            let (user, _) = self.owner;
            complain(format_args!(
                "warning: cannot give the new files to user {user} ({error}): do that with chown -R"
            ));
        }
    }
}

/// Follows no symbolic link below these directories.
fn files_of_root(dirs: &[PathBuf]) -> io::Result<BTreeSet<PathBuf>> {
    let (mut found, mut unread) = (BTreeSet::new(), dirs.to_vec());
    while let Some(dir) = unread.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if user::owner(&metadata).0 == ROOT {
                found.insert(entry.path());
            }
            if metadata.is_dir() {
                unread.push(entry.path());
            }
        }
    }
    Ok(found)
}

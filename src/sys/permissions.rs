//! The modes and groups of files. The umask restricts the mode of whatever is created.

use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

/// What a process wants to do with a file or a directory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    ReadAndWrite,
    /// Create files in a directory.
    AddEntries,
    /// List a directory, and open, create and remove its files.
    ManageEntries,
}

/// Checks that this process has an access, without using it.
pub(crate) fn check_access(path: &Path, access: Access) -> io::Result<()> {
    use rustix::fs::Access as Rights;

    let rights = match access {
        Access::ReadAndWrite => Rights::READ_OK | Rights::WRITE_OK,
        Access::AddEntries => Rights::WRITE_OK | Rights::EXEC_OK,
        Access::ManageEntries => Rights::READ_OK | Rights::WRITE_OK | Rights::EXEC_OK,
    };
    Ok(rustix::fs::access(path, rights)?)
}

/// Returns the permission bits of a file, with the set-ID and sticky bits.
pub(crate) fn mode_of(metadata: &Metadata) -> u32 {
    metadata.mode() & 0o7777
}

/// Opens a file. If that creates it, it gets this mode.
pub(crate) fn open_with_mode(path: &Path, options: &mut OpenOptions, mode: u32) -> io::Result<File> {
    options.mode(mode).open(path)
}

/// Creates a directory, whose parent must exist.
pub(crate) fn create_dir_with_mode(dir: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().mode(mode).create(dir)
}

/// Creates a directory and its parents, as far as they are missing. Only the owner can enter the new ones.
#[cfg(feature = "server")]
pub(crate) fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Returns the permissions that a mode stands for.
#[cfg(feature = "server")]
pub(crate) fn of_mode(mode: u32) -> std::fs::Permissions {
    std::os::unix::fs::PermissionsExt::from_mode(mode)
}

/// Returns the ID of a file's group.
#[cfg(feature = "server")]
pub(crate) fn group_of(metadata: &Metadata) -> u32 {
    metadata.gid()
}

#[cfg(feature = "server")]
pub(crate) fn set_group(file: &File, group: u32) -> io::Result<()> {
    std::os::unix::fs::fchown(file, None, Some(group))
}

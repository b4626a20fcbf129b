//! The user of this process, and the owners of files. Only Unix has numeric users and modes.

use std::fs::Metadata;

/// Returns the effective user ID of this process.
#[cfg(unix)]
#[allow(unsafe_code)]
pub(crate) fn id() -> Option<u32> {
    // rustix has a safe wrapper, which the client would have to compile for this call alone.
    // SAFETY: `geteuid` takes no arguments and cannot fail.
    Some(unsafe { libc::geteuid() })
}

#[cfg(not(unix))]
pub(crate) fn id() -> Option<u32> {
    None
}

/// Returns the user ID of a file's owner, and its permission bits.
#[cfg(unix)]
pub(crate) fn owner_and_mode(metadata: &Metadata) -> Option<(u32, u32)> {
    use std::os::unix::fs::MetadataExt as _;

    Some((metadata.uid(), metadata.mode() & 0o7777))
}

#[cfg(not(unix))]
pub(crate) fn owner_and_mode(_metadata: &Metadata) -> Option<(u32, u32)> {
    None
}

/// Returns the IDs of a file's user and group.
#[cfg(feature = "server")]
pub(crate) fn owner(metadata: &Metadata) -> (u32, u32) {
    use std::os::unix::fs::MetadataExt as _;
    (metadata.uid(), metadata.gid())
}

/// Changes the user and the group of a file, or of a symbolic link itself.
#[cfg(feature = "server")]
pub(crate) fn set_owner(path: &std::path::Path, (user, group): (u32, u32)) -> std::io::Result<()> {
    std::os::unix::fs::lchown(path, Some(user), Some(group))
}

//! Positional and direct I/O, the page cache, and facts about files and disks.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

/// The total and free space of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskSize {
    /// Zero if the file system reports no size, such as a tmpfs without a limit.
    pub(crate) size_bytes: u64,
    /// The space that a user other than root can fill.
    pub(crate) free_bytes: u64,
}

/// Measures the disk that holds `dir`. Blocks while a network file system is unresponsive.
pub(crate) fn disk_size(dir: &Path) -> io::Result<DiskSize> {
    let stats = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Ok(DiskSize { size_bytes: bytes(stats.f_blocks), free_bytes: bytes(stats.f_bavail) })
}

/// Fills `out` from an offset, without moving the file's position.
#[cfg(feature = "server")]
pub(crate) fn read_exact_at(file: &File, offset: u64, out: &mut [u8]) -> io::Result<()> {
    file.read_exact_at(out, offset)
}

/// Writes at an offset, without moving the file's position.
pub(crate) fn write_all_at(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
    file.write_all_at(data, offset)
}

/// Opens a file for I/O that bypasses the page cache. Fails if the system or the file system does not support that.
#[cfg(target_os = "linux")]
pub(crate) fn open_direct(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;

    options.custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed()).open(path)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn open_direct(_path: &Path, _options: &mut OpenOptions) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Drops the clean pages of a file from the page cache. An error says that the call was refused, and nothing about the
/// disk.
#[cfg(target_os = "linux")]
pub(crate) fn drop_cached_pages(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Does nothing. Other systems keep pages dirty until they are written, so their clean pages match the disk.
#[cfg(not(target_os = "linux"))]
pub(crate) fn drop_cached_pages(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Whether any directory still has an entry for an open file.
pub(crate) fn has_name(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.nlink() > 0)
}

/// Returns the number that identifies a file within its file system. Hard links share it.
#[cfg(feature = "server")]
pub(crate) fn inode(metadata: &std::fs::Metadata) -> u64 {
    metadata.ino()
}

/// Whether an error is due to a cycle of symbolic links. Its `ErrorKind` is unstable.
#[cfg(feature = "server")]
pub(crate) fn is_link_cycle(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ELOOP)
}

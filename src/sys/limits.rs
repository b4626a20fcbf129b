//! The resource limits of this process. `None` stands for no limit.

use std::{io, iter};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit of open files to request if there is no hard limit: `OPEN_MAX` on macOS, and the default of
/// `fs.nr_open` on Linux. Recent versions of macOS accept any limit, but do not grant it.
const UNLIMITED_FILES: u64 = if cfg!(target_os = "macos") { 10_240 } else { 1 << 20 };

/// Returns the limit of the address space, in bytes.
pub(crate) fn address_space_bytes() -> Option<u64> {
    getrlimit(Resource::As).current
}

/// Limits the address space for good. macOS refuses a limit below what is already mapped, which is hundreds of
/// gigabytes in a new process.
pub(crate) fn limit_address_space(bytes: u64) -> io::Result<()> {
    lower(Resource::As, bytes)
}

/// Keeps this process from writing files and core dumps, for good.
pub(crate) fn forbid_writing_files() -> io::Result<()> {
    lower(Resource::Core, 0)?;
    lower(Resource::Fsize, 0)
}

/// Returns the soft limit of open files.
pub(crate) fn max_open_files() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit of open files as far as the system allows, and returns it.
pub(crate) fn raise_max_open_files() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current?;

    // macOS can refuse a value within the hard limit, if it exceeds `kern.maxfilesperproc`.
    let halves = iter::successors(Some(maximum.unwrap_or(UNLIMITED_FILES)), |files| Some(files / 2));
    let is_granted = |files: &u64| setrlimit(Resource::Nofile, Rlimit { current: Some(*files), maximum }).is_ok();
    Some(halves.take_while(|files| *files > current).find(is_granted).unwrap_or(current))
}

fn lower(resource: Resource, limit: u64) -> io::Result<()> {
    // Never raise a limit that the operator has set.
    let limit = getrlimit(resource).maximum.map_or(limit, |allowed| allowed.min(limit));
    Ok(setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })?)
}

//! Temporary directories that other users cannot enter. They hold a cluster's data, keys, or compiled code that is run.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;

use tempfile::TempDir;

/// Creates a directory in `TMPDIR` whose name begins with `prefix`. Dropping it removes it with all its files.
pub(crate) fn private_directory(prefix: &str) -> io::Result<TempDir> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_owner_can_enter_the_directory() {
        let directory = private_directory("zraft-").unwrap();
        assert_eq!(directory.path().metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}

//! Temporary directories that other users cannot enter. They hold a cluster's data, keys, or compiled code that is run.

use std::io;

use tempfile::TempDir;

use crate::sys::permissions;

/// Creates a directory in `TMPDIR` whose name begins with `prefix`. Dropping it removes it with all its files.
pub(crate) fn private_directory(prefix: &str) -> io::Result<TempDir> {
    tempfile::Builder::new().prefix(prefix).permissions(permissions::of_mode(0o700)).tempdir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_owner_can_enter_the_directory() {
        let directory = private_directory("zraft-").unwrap();
        assert_eq!(permissions::mode_of(&directory.path().metadata().unwrap()) & 0o777, 0o700);
    }
}

//! Explains permission errors, which usually mean that another user created the file.

use std::io;
use std::path::Path;

use crate::sys::user;

/// Adds the file's owner and mode, and the user of this process, to a permission error, if the system has them. Other
/// errors are returned unchanged.
pub(crate) fn explain(path: &Path, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let found = path.ancestors().find_map(|path| Some((path, std::fs::metadata(path).ok()?)));
    let Some((path, metadata)) = found else { return error };
    let (Some((owner, mode)), Some(user)) = (user::owner_and_mode(&metadata), user::id()) else { return error };
    let path = path.display();
    let reason = format!("{error}: {path} belongs to user {owner}, with mode {mode:o}, and this is user {user}");
    io::Error::new(error.kind(), reason)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_denied_permission_names_owner_mode_and_user() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, metadata) = (dir.path(), std::fs::metadata(dir.path()).unwrap());
        let (user, mode) = (metadata.uid(), metadata.mode() & 0o777);
        // The file cannot be inspected, as if its directory were not searchable.
        let explained = explain(&dir.join("key.pem"), io::ErrorKind::PermissionDenied.into()).to_string();
        let expected = format!("belongs to user {user}, with mode {mode:o}, and this is user {user}");
        assert!(explained.contains(&format!("{} {expected}", dir.display())), "{explained}");
        let other = explain(dir, io::ErrorKind::NotFound.into());
        assert_eq!(other.to_string(), io::Error::from(io::ErrorKind::NotFound).to_string());
    }
}

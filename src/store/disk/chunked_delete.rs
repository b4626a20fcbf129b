//! Removes large files in chunks.
//!
//! A file system frees the blocks of a removed file in one go and blocks syncs meanwhile: a gigabyte delays the log by
//! a tenth of a second. So a large file is unlinked first and then truncated chunk by chunk, unless it is open for
//! reading.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::sys::files::has_name;

/// The size of a chunk, and the pause after each chunk that leaves the disk free for other I/O.
const STEP_BYTES: u64 = 8 << 20;
const PAUSE: Duration = Duration::from_millis(10);

/// Opens a file and keeps its content until it is closed, even if the file is removed meanwhile.
///
/// # Errors
/// Any I/O error. A file that is being removed yields `NotFound`.
pub(in crate::store) fn open_pinned(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(io::ErrorKind::NotFound.into()),
        // The file was removed, and perhaps truncated, after it was opened.
        Ok(()) if !has_name(&file)? => Err(io::ErrorKind::NotFound.into()),
        // Without file locks the removal does not truncate either.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

/// Removes a file. It is unlinked immediately; the call then takes about 10 ms for every 8 MiB.
///
/// # Errors
/// Any I/O error from unlinking the file.
pub(in crate::store) fn remove(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path);
    fs::remove_file(path)?;
    // A file that cannot be opened for writing is freed in one go.
    if let Ok(file) = file
        && let Err(error) = truncate_in_steps(&file)
    {
        tracing::debug!(path = %path.display(), %error, "cannot truncate a removed file");
    }
    Ok(())
}

/// Frees the blocks of an unlinked file, except for the last chunk, which is freed on close. Does nothing if the file
/// has another hard link, such as an operator's copy, or if a reader has locked it.
fn truncate_in_steps(file: &File) -> io::Result<()> {
    if has_name(file)? || file.try_lock().is_err() {
        return Ok(());
    }
    let mut left = file.metadata()?.len();
    while left > STEP_BYTES {
        left -= STEP_BYTES;
        file.set_len(left)?;
        // Without a sync the file system would do all steps together later.
        file.sync_all()?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Seek as _};

    use super::*;

    #[test]
    fn a_reader_of_a_removed_file_reads_all_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        let content = vec![7; 2 * STEP_BYTES as usize + 5];
        fs::write(&path, &content).unwrap();
        let mut held = open_pinned(&path).unwrap();
        remove(&path).unwrap();
        assert_eq!(open_pinned(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
        let mut found = Vec::new();
        held.read_to_end(&mut found).unwrap();
        assert!(found == content);
    }

    #[test]
    fn a_removed_file_without_readers_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        fs::write(&path, vec![7; 2 * STEP_BYTES as usize + 5]).unwrap();
        // Open without a lock, to see the size after the removal.
        let mut file = File::open(&path).unwrap();
        remove(&path).unwrap();
        assert_eq!(file.seek(io::SeekFrom::End(0)).unwrap(), 5);
        assert!(!path.exists());
    }

    #[test]
    fn a_removed_file_with_another_name_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        let backup = dir.path().join("backup");
        let content = vec![7; STEP_BYTES as usize + 5];
        fs::write(&path, &content).unwrap();
        fs::hard_link(&path, &backup).unwrap();
        remove(&path).unwrap();
        assert!(!path.exists() && fs::read(&backup).unwrap() == content);
    }

    #[test]
    fn a_file_that_is_being_removed_cannot_be_opened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "content").unwrap();
        let remover = File::open(&path).unwrap();
        remover.lock().unwrap();
        assert_eq!(open_pinned(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}

//! A target in the file system. object_store has one too, but its listings walk whole trees and it would create a
//! missing root, which hides a file system that is not mounted.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tempfile::NamedTempFile;

use super::store::{Chunks, Failure, ObjectWriter, Store};
use crate::sys::files::drop_cached_pages;
use crate::sys::permissions::{self, group_of, mode_of};
use crate::util::permission;

/// The beginning of the name of an unfinished file.
const UNFINISHED: &str = ".unfinished-";

/// An unfinished file that has not been written for this long was left by a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

const CHUNK_BYTES: u64 = 256 << 10;

/// One sync of a whole base could stall the log on the same disk for longer than an election timeout.
const MAX_UNSYNCED_BYTES: usize = 8 << 20;

/// The permissions that new files and directories take from the root, whatever the umask is. So nodes with different
/// user IDs can share a target through its group. Files have all of a cluster's data, and others can never read them.
const INHERITED_BY_FILES: u32 = 0o040;
const INHERITED_BY_DIRECTORIES: u32 = SET_GROUP_ID | 0o075;
const SET_GROUP_ID: u32 = 0o2000;

pub(super) struct Directory {
    root: PathBuf,
}

struct FileWriter {
    file: NamedTempFile,
    path: PathBuf,
    unsynced_bytes: usize,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    fn failure(&self, path: &Path, error: io::Error) -> Failure {
        match error.kind() {
            ErrorKind::NotFound if self.root.is_dir() => Failure::Missing,
            ErrorKind::NotFound => Failure::Other(format!("there is no directory {}", self.root.display())),
            _ => Failure::Other(permission::explain(path, error).to_string()),
        }
    }

    /// Creates the directories between the root and a file.
    fn create_parents(&self, key: &str, root: &Metadata) -> io::Result<()> {
        let mode = 0o700 | (mode_of(root) & INHERITED_BY_DIRECTORIES);
        let mut parent = self.root.clone();
        for name in Path::new(key).parent().into_iter().flatten() {
            let path = parent.join(name);
            match permissions::create_dir_with_mode(&path, mode & !SET_GROUP_ID) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
                Ok(()) => {
                    share(&File::open(&path)?, root, mode);
                    sync(&parent)?;
                }
            }
            parent = path;
        }
        Ok(())
    }

    fn create(&self, key: &str) -> io::Result<FileWriter> {
        let root = fs::metadata(&self.root)?;
        self.create_parents(key, &root)?;

        let path = self.root.join(key);
        // Unfinished files are at the top of their archive, where it is cheap to look for abandoned ones.
        let top = self.root.join(key.split_once('/').map_or("", |(top, _)| top));
        let file = tempfile::Builder::new().prefix(UNFINISHED).tempfile_in(top)?;
        share(file.as_file(), &root, 0o600 | (mode_of(&root) & INHERITED_BY_FILES));
        Ok(FileWriter { file, path, unsynced_bytes: 0 })
    }

    fn entries(&self, directory: &str) -> Result<impl Iterator<Item = io::Result<fs::DirEntry>>, Failure> {
        let path = self.root.join(directory);
        match fs::read_dir(&path).map_err(|error| self.failure(&path, error)) {
            Err(Failure::Missing) => Ok(None.into_iter().flatten()),
            entries => Ok(Some(entries?).into_iter().flatten()),
        }
    }
}

impl Store for Directory {
    fn put(&self, key: &str, bytes: Bytes) -> Result<(), Failure> {
        let mut writer = Box::new(self.create(key).map_err(|error| self.failure(&self.root.join(key), error))?);
        writer.write(bytes)?;
        writer.finish()
    }

    fn upload(&self, key: &str, _size_hint_bytes: u64) -> Result<Box<dyn ObjectWriter>, Failure> {
        let writer = self.create(key).map_err(|error| self.failure(&self.root.join(key), error))?;
        remove_abandoned(writer.file.path());
        Ok(Box::new(writer))
    }

    fn get_all(&self, keys: &[String], max_bytes: u64) -> Vec<Result<Bytes, Failure>> {
        let get = |key: &String| {
            let (path, mut bytes) = (self.root.join(key), Vec::new());
            let read = File::open(&path).and_then(|file| file.take(max_bytes + 1).read_to_end(&mut bytes));
            let is_within = read.map_err(|error| self.failure(&path, error))? as u64 <= max_bytes;
            if is_within { Ok(bytes.into()) } else { Err(Failure::TooLarge) }
        };
        keys.iter().map(get).collect()
    }

    fn download(&self, key: &str) -> Result<Chunks, Failure> {
        let path = self.root.join(key);
        let file = File::open(&path).map_err(|error| self.failure(&path, error))?;
        Ok(Box::new(std::iter::from_fn(move || {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            let read = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(other);
            read.map(|length| (length > 0).then(|| chunk.into())).transpose()
        })))
    }

    fn list(&self, directory: &str, names: &Range<String>, found: &mut dyn FnMut(&str, u64)) -> Result<(), Failure> {
        for entry in self.entries(directory)? {
            let entry = entry.map_err(other)?;
            let Some(name) = entry.file_name().into_string().ok().filter(|name| names.contains(name)) else { continue };
            match entry.metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                metadata => found(&name, metadata.map_err(other)?.len()),
            }
        }
        Ok(())
    }

    fn directories(&self, directory: &str) -> Result<Vec<String>, Failure> {
        let entries: Vec<_> = self.entries(directory)?.collect::<Result<_, _>>().map_err(other)?;
        let directories = entries.into_iter().filter(|entry| entry.path().is_dir());
        Ok(directories.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    fn delete(&self, keys: Vec<String>) -> Result<(), Failure> {
        keys.into_iter().map(|key| self.root.join(key)).try_for_each(|path| match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(self.failure(&path, error)),
            _ => Ok(()),
        })
    }
}

impl FileWriter {
    fn sync(&mut self) -> Result<(), Failure> {
        self.file.as_file().sync_data().map_err(other)?;
        self.unsynced_bytes = 0;
        // The node will not read it again, so it should not displace the log in the page cache. This is only advice.
        let _ = drop_cached_pages(self.file.as_file());
        Ok(())
    }
}

impl ObjectWriter for FileWriter {
    fn write(&mut self, chunk: Bytes) -> Result<(), Failure> {
        self.file.as_file_mut().write_all(&chunk).map_err(other)?;
        self.unsynced_bytes += chunk.len();
        if self.unsynced_bytes < MAX_UNSYNCED_BYTES { Ok(()) } else { self.sync() }
    }

    fn finish(mut self: Box<Self>) -> Result<(), Failure> {
        self.sync()?;
        self.file.persist(&self.path).map_err(|error| other(error.error))?;
        self.path.parent().map_or(Ok(()), sync).map_err(other)
    }
}

/// Sets the mode and the group of a new file or directory. Errors are ignored, because some file systems have fixed ones.
/// `zraft archive on` finds out whether all nodes have access.
fn share(file: &File, root: &Metadata, mode: u32) {
    let Ok(found) = file.metadata() else { return };
    if mode_of(&found) != mode {
        let set_mode = |mode| file.set_permissions(permissions::of_mode(mode));
        // Under systemd's RestrictSUIDSGID a directory loses that bit, so its files do not get the group by themselves.
        let _ = set_mode(mode).or_else(|_| set_mode(mode & !SET_GROUP_ID));
    }
    if mode_of(root) & SET_GROUP_ID != 0 && group_of(&found) != group_of(root) {
        let _ = permissions::set_group(file, group_of(root));
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Removes the abandoned files beside a new one. That gives the time, because the file system can have another clock
/// than this node. Errors do not matter: the next upload tries again.
fn remove_abandoned(new: &Path) {
    let modified = |path: &Path| fs::metadata(path).ok()?.modified().ok();
    let Some((directory, now)) = new.parent().zip(modified(new)) else { return };

    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let age = || now.duration_since(modified(&entry.path())?).ok();
        if entry.file_name().to_string_lossy().starts_with(UNFINISHED) && age() > Some(ABANDONED_AFTER) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn other(error: io::Error) -> Failure {
    Failure::Other(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn files_are_abandoned_by_the_clock_of_their_file_system() {
        let dir = tempfile::tempdir().unwrap();
        let [old, recent, new] = [0, 90, 120].map(|minute| {
            let path = dir.path().join(format!("{UNFINISHED}{minute}"));
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(60 * minute);
            File::create(&path).unwrap().set_modified(time).unwrap();
            path
        });

        remove_abandoned(&new);
        assert_eq!([old, recent, new].map(|path| path.exists()), [false, true, true]);
    }
}

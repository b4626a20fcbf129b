//! The simulated directory tree: its current entries, its durable entries, and the unsynced changes between them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::path::{Component, Path};

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::Survival;

/// Identifies a file or directory independently of its name, like an inode number.
pub type FileId = u64;

const ROOT: FileId = 0;

#[derive(Clone, Debug)]
pub struct Names {
    directories: BTreeMap<FileId, Directory>,
    /// The changes to each directory since its last sync, oldest first.
    unsynced: Vec<(FileId, Change)>,
    next: FileId,
}

#[derive(Clone, Debug, Default)]
struct Directory {
    current: BTreeMap<OsString, FileId>,
    durable: BTreeMap<OsString, FileId>,
}

#[derive(Clone, Debug)]
enum Change {
    Add(OsString, FileId),
    Remove(OsString),
    Rename { from: OsString, to: OsString, id: FileId },
}

impl Default for Names {
    fn default() -> Self {
        Self { directories: [(ROOT, Directory::default())].into(), unsynced: Vec::new(), next: ROOT + 1 }
    }
}

impl Names {
    /// Finds a file by its path.
    pub fn file(&self, path: &Path) -> io::Result<FileId> {
        self.find(path).filter(|id| !self.directories.contains_key(id)).ok_or_else(|| ErrorKind::NotFound.into())
    }

    pub fn is_dir(&self, path: &Path) -> bool {
        self.directory(path).is_ok()
    }

    /// Lists a directory in creation order, so that the order does not depend on random file names.
    pub fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let mut names: Vec<_> = self.directories[&self.directory(dir)?].current.iter().collect();
        names.sort_by_key(|(_, id)| **id);
        Ok(names.into_iter().map(|(name, _)| name.clone()).collect())
    }

    /// Returns the file at `path`, creating it if it does not exist.
    pub fn create_file(&mut self, path: &Path) -> io::Result<FileId> {
        if let Ok(id) = self.file(path) {
            return Ok(id);
        }
        let (directory, name) = self.place(path)?;
        let id = self.next_id();
        self.change(directory, Change::Add(name, id));
        Ok(id)
    }

    pub fn create_dir(&mut self, dir: &Path) -> io::Result<()> {
        if self.find(dir).is_some() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let (directory, name) = self.place(dir)?;
        let id = self.next_id();
        self.directories.insert(id, Directory::default());
        self.change(directory, Change::Add(name, id));
        Ok(())
    }

    pub fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        self.file(path)?;
        let (directory, name) = self.place(path)?;
        self.change(directory, Change::Remove(name));
        Ok(())
    }

    pub fn remove_dir(&mut self, dir: &Path) -> io::Result<()> {
        if !self.list(dir)?.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        let (directory, name) = self.place(dir)?;
        self.change(directory, Change::Remove(name));
        Ok(())
    }

    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let id = self.file(from)?;
        let ((directory, from), (other, to)) = (self.place(from)?, self.place(to)?);
        assert_eq!(directory, other, "files are renamed within their folder");
        self.change(directory, Change::Rename { from, to, id });
        Ok(())
    }

    pub fn sync(&mut self, dir: &Path) -> io::Result<()> {
        let id = self.directory(dir)?;
        let directory = self.directories.get_mut(&id).expect("it was found");
        for (_, change) in self.unsynced.extract_if(.., |(of, _)| *of == id) {
            change.apply(&mut directory.durable);
        }
        Ok(())
    }

    /// Cuts the power, keeping some of the unsynced changes. Returns the files and directories that are still
    /// reachable.
    pub fn cut(&mut self, survival: Survival, rng: &mut ChaCha8Rng) -> BTreeSet<FileId> {
        let kept_first = match survival.share {
            0.0 => 0,
            1.0 => self.unsynced.len(),
            _ => rng.random_range(0..=self.unsynced.len()),
        };
        for (number, (id, change)) in self.unsynced.drain(..).enumerate() {
            if if survival.in_order { number < kept_first } else { rng.random_bool(survival.share) } {
                change.apply(&mut self.directories.get_mut(&id).expect("folders stay until the cut").durable);
            }
        }
        let mut reachable = BTreeSet::from([ROOT]);
        let mut next = vec![ROOT];
        while let Some(directory) = next.pop().map(|id| self.directories.get_mut(&id)) {
            if let Some(Directory { current, durable }) = directory {
                current.clone_from(durable);
                next.extend(durable.values());
                reachable.extend(durable.values());
            }
        }
        self.directories.retain(|id, _| reachable.contains(id));
        reachable
    }

    fn change(&mut self, directory: FileId, change: Change) {
        change.clone().apply(&mut self.directories.get_mut(&directory).expect("it was found").current);
        self.unsynced.push((directory, change));
    }

    fn next_id(&mut self) -> FileId {
        self.next += 1;
        self.next - 1
    }

    /// Splits a path into its parent directory, which must exist, and its file name.
    fn place(&self, path: &Path) -> io::Result<(FileId, OsString)> {
        let directory = path.parent().ok_or(ErrorKind::NotFound).map(|above| self.directory(above))??;
        Ok((directory, path.file_name().expect("a path with a name").to_owned()))
    }

    fn directory(&self, dir: &Path) -> io::Result<FileId> {
        self.find(dir).filter(|id| self.directories.contains_key(id)).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn find(&self, path: &Path) -> Option<FileId> {
        path.components().try_fold(ROOT, |directory, part| match part {
            Component::RootDir => Some(directory),
            Component::Normal(name) => self.step(directory, name),
            _ => None,
        })
    }

    fn step(&self, directory: FileId, name: &OsStr) -> Option<FileId> {
        self.directories.get(&directory)?.current.get(name).copied()
    }
}

impl Change {
    fn apply(self, names: &mut BTreeMap<OsString, FileId>) {
        match self {
            Self::Add(name, id) => {
                names.insert(name, id);
            }
            Self::Remove(name) => {
                names.remove(&name);
            }
            Self::Rename { from, to, id } => {
                // The old name might already be lost, or might never have been durable.
                names.remove(&from);
                names.insert(to, id);
            }
        }
    }
}

//! Stores WebAssembly components, both backends and services, in files named by their digest:
//! `log_dir/components/<digest>.wasm`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::StoreError;
use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::files::{self, AtomicFile};
use crate::types::Digest;

pub(super) const DIR_NAME: &str = "components";
const SUFFIX: &str = ".wasm";

/// A handle to the components on this node. Clones share the directory and can be used from any thread.
#[derive(Clone, Debug)]
pub struct Components {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
}

impl Components {
    /// Opens the directory and removes unfinished files.
    pub(super) fn open(disk: Arc<dyn Disk>, log_dir: &Path) -> Result<Self, StoreError> {
        let dir = log_dir.join(DIR_NAME);
        files::create_dir(disk.as_ref(), &dir)?;
        files::remove_files(disk.as_ref(), &dir, files::is_temporary)?;
        // The components that exist are treated as durable from here on.
        files::sync_dir(disk.as_ref(), &dir)?;
        Ok(Self { disk, dir: dir.into() })
    }

    /// Lists the paths of all components.
    pub(super) fn files(disk: &dyn Disk, log_dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
        let dir = log_dir.join(DIR_NAME);
        let names = files::names(disk, &dir)?;
        Ok(names.iter().filter(|name| name.ends_with(SUFFIX)).map(|name| dir.join(name)).collect())
    }

    /// Opens the directory read-only. Also returns its unfinished files.
    pub(super) fn find(disk: Arc<dyn Disk>, log_dir: &Path) -> Result<(Self, Vec<PathBuf>), StoreError> {
        let dir = log_dir.join(DIR_NAME);
        let names = files::names(disk.as_ref(), &dir)?;
        let leftovers = names.iter().filter(|name| files::is_temporary(name)).map(|name| dir.join(name)).collect();
        Ok((Self { disk, dir: dir.into() }, leftovers))
    }

    /// Stores a component. It is durable on return. Storing the same component again is harmless.
    ///
    /// # Errors
    /// [`StoreError::WrongDigest`] if the bytes do not match the digest, [`StoreError::Io`] if they cannot be written.
    pub fn put(&self, digest: Digest, bytes: &[u8]) -> Result<(), StoreError> {
        let found = Digest::of(bytes);
        if found != digest {
            return Err(StoreError::WrongDigest { expected: digest, found });
        }
        let mut draft = AtomicFile::create(&self.disk, self.path(digest))?;
        draft.write(bytes)?;
        draft.publish()?;
        Ok(())
    }

    /// Reads a component and verifies its digest.
    ///
    /// # Errors
    /// [`StoreError::ComponentMissing`], [`StoreError::Corrupt`] when the file's digest is not its name,
    /// [`StoreError::Io`].
    pub fn get(&self, digest: Digest) -> Result<Bytes, StoreError> {
        read(self.disk.as_ref(), self.path(digest), digest)
    }

    /// Reads and verifies a component without opening the store, so the node does not have to be running.
    ///
    /// # Errors
    /// The same errors as [`Components::get`].
    pub fn get_in(log_dir: &Path, digest: Digest) -> Result<Bytes, StoreError> {
        read(&SystemDisk, Self::path_in(log_dir, digest), digest)
    }

    /// Removes a component. A missing one is not an error.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn remove(&self, digest: Digest) -> Result<(), StoreError> {
        files::remove_file(self.disk.as_ref(), &self.path(digest))?;
        files::sync_dir(self.disk.as_ref(), &self.dir)
    }

    /// Lists the digests of all stored components in ascending order.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn list(&self) -> Result<Vec<Digest>, StoreError> {
        let names = files::names(self.disk.as_ref(), &self.dir)?;
        let mut digests: Vec<Digest> =
            names.iter().filter_map(|name| parse_digest(name.strip_suffix(SUFFIX)?)).collect();
        digests.sort_unstable();
        Ok(digests)
    }

    /// The path of a component.
    #[must_use]
    pub fn path_in(log_dir: &Path, digest: Digest) -> PathBuf {
        log_dir.join(DIR_NAME).join(format!("{digest}{SUFFIX}"))
    }

    pub(super) fn path(&self, digest: Digest) -> PathBuf {
        self.dir.join(format!("{digest}{SUFFIX}"))
    }
}

fn read(disk: &dyn Disk, path: PathBuf, digest: Digest) -> Result<Bytes, StoreError> {
    let Some(bytes) = files::read(disk, &path)? else {
        return Err(StoreError::ComponentMissing { path });
    };
    match Digest::of(&bytes) {
        found if found == digest => Ok(bytes.into()),
        found => Err(StoreError::corrupt(&path, format!("its digest is {found}"))),
    }
}

/// Parses a digest in exactly the form that `Digest` prints. This module never creates files with other spellings.
fn parse_digest(text: &str) -> Option<Digest> {
    let mut digest = Digest::default();
    for (byte, digits) in digest.0.iter_mut().zip(text.as_bytes().chunks(2)) {
        *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    }
    (digest.to_string() == text).then_some(digest)
}

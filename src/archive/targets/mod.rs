//! Targets: places that store objects. An object appears whole and durable, or not at all.

mod credentials;
mod directory;
mod http;
mod s3;
mod store;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::error::unless_lost;
use super::{ArchiveError, Location};
use store::{Failure, ObjectWriter, Store};

/// A directory or a prefix in a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Target {
    store: Arc<dyn Store>,
    root: Arc<Location>,
    /// The part of the store that this value stands for: empty, or a path that ends with a slash.
    within: String,
}

/// The chunks of an object.
pub type Download = Box<dyn Iterator<Item = Result<Bytes, ArchiveError>> + Send>;

/// An object that is being written. Dropping it discards what was written.
pub(super) struct Upload {
    writer: Box<dyn ObjectWriter>,
    object: String,
}

impl Target {
    /// Opens a target without contacting it. Requests to an object store are retried through a brief outage.
    ///
    /// # Errors
    /// [`ArchiveError::Target`] if the settings for an object store are invalid.
    pub fn open(location: &Location) -> Result<Self, ArchiveError> {
        Self::with_max_retries(location, usize::MAX)
    }

    /// Like [`open`](Self::open), for a caller that wants to learn of failures early, and retries by itself.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub fn with_max_retries(location: &Location, max_retries: usize) -> Result<Self, ArchiveError> {
        let store: Arc<dyn Store> = match location {
            Location::Directory(path) => Arc::new(directory::Directory::new(path.clone())),
            Location::S3 { bucket, prefix, endpoint, region } => {
                let opened = s3::S3::open(bucket, prefix, endpoint.as_deref(), region.as_deref(), max_retries);
                Arc::new(opened.map_err(|reason| Failure::Other(reason).of("use", location.to_string()))?)
            }
        };
        Ok(Self { store, root: Arc::new(location.clone()), within: String::new() })
    }

    /// A directory of this target, as a target.
    pub(super) fn within(&self, directory: &str) -> Self {
        Self { within: self.key(&format!("{directory}/")), ..self.clone() }
    }

    pub(super) fn location(&self) -> Location {
        match self.within.trim_end_matches('/') {
            "" => (*self.root).clone(),
            within => self.root.join(within),
        }
    }

    /// The whole path or URL of an object, for messages.
    pub(super) fn url(&self, path: &str) -> String {
        self.root.join(&self.key(path)).to_string()
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.within)
    }

    pub(super) fn put(&self, path: &str, bytes: Bytes) -> Result<(), ArchiveError> {
        self.store.put(&self.key(path), bytes).map_err(|failure| failure.of("write", self.url(path)))
    }

    pub(super) fn upload(&self, path: &str, size_hint_bytes: u64) -> Result<Upload, ArchiveError> {
        let writer = self.store.upload(&self.key(path), size_hint_bytes);
        Ok(Upload { writer: writer.map_err(|failure| failure.of("write", self.url(path)))?, object: self.url(path) })
    }

    /// Reads an object, which is damaged if it has more than `max_bytes`.
    pub(super) fn get(&self, path: &str, max_bytes: u64) -> Result<Bytes, ArchiveError> {
        self.get_all(&[path.to_owned()], max_bytes).pop().expect("one result for each path")
    }

    /// Like [`get`](Self::get), for several objects at once.
    pub(super) fn get_all(&self, paths: &[String], max_bytes: u64) -> Vec<Result<Bytes, ArchiveError>> {
        let keys: Vec<_> = paths.iter().map(|path| self.key(path)).collect();
        let results = self.store.get_all(&keys, max_bytes).into_iter().zip(paths);
        results.map(|(result, path)| result.map_err(|failure| failure.of("read", self.url(path)))).collect()
    }

    pub(super) fn download(&self, path: &str) -> Result<Download, ArchiveError> {
        let object = self.url(path);
        let chunks = self.store.download(&self.key(path)).map_err(|failure| failure.of("read", object.clone()))?;
        Ok(Box::new(chunks.map(move |chunk| chunk.map_err(|failure| failure.of("read", object.clone())))))
    }

    /// Whether an object exists and may be read. None of its bytes are transferred.
    pub(super) fn has(&self, path: &str) -> Result<bool, ArchiveError> {
        Ok(unless_lost(self.download(path))?.is_some())
    }

    /// Calls `found` with the name and the size of each object in a directory whose name lies between two others.
    pub(super) fn list(
        &self,
        directory: &str,
        names: &Range<String>,
        found: &mut dyn FnMut(&str, u64),
    ) -> Result<(), ArchiveError> {
        self.store.list(&self.key(directory), names, found).map_err(|failure| failure.of("list", self.url(directory)))
    }

    /// The names of the directories at the top, in order.
    pub(super) fn directories(&self) -> Result<Vec<String>, ArchiveError> {
        let listed = self.store.directories(&self.within);
        let mut names = listed.map_err(|failure| failure.of("list", self.location().to_string()))?;
        names.sort_unstable();
        Ok(names)
    }

    /// Deletes objects. They need not exist.
    pub(super) fn delete(&self, paths: Vec<String>) -> Result<(), ArchiveError> {
        let keys = paths.iter().map(|path| self.key(path)).collect();
        self.store.delete(keys).map_err(|failure| failure.of("delete from", self.location().to_string()))
    }
}

impl Upload {
    pub(super) fn write(&mut self, chunk: Bytes) -> Result<(), ArchiveError> {
        self.writer.write(chunk).map_err(|failure| failure.of("write", self.object.clone()))
    }

    pub(super) fn finish(self) -> Result<(), ArchiveError> {
        self.writer.finish().map_err(|failure| failure.of("write", self.object))
    }
}

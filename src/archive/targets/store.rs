//! What the kinds of target have in common. Keys are relative to the target's location, and have slashes.

use std::ops::Range;

use bytes::Bytes;

use crate::archive::error::ArchiveError;

/// The methods of [`Target`](super::Target), which documents them.
pub(super) trait Store: Send + Sync {
    fn put(&self, key: &str, bytes: Bytes) -> Result<(), Failure>;
    fn upload(&self, key: &str, size_hint_bytes: u64) -> Result<Box<dyn ObjectWriter>, Failure>;
    fn get_all(&self, keys: &[String], max_bytes: u64) -> Vec<Result<Bytes, Failure>>;
    fn download(&self, key: &str) -> Result<Chunks, Failure>;
    fn list(&self, directory: &str, names: &Range<String>, found: &mut dyn FnMut(&str, u64)) -> Result<(), Failure>;
    fn directories(&self, directory: &str) -> Result<Vec<String>, Failure>;
    fn delete(&self, keys: Vec<String>) -> Result<(), Failure>;
}

pub(super) type Chunks = Box<dyn Iterator<Item = Result<Bytes, Failure>> + Send>;

pub(super) trait ObjectWriter {
    fn write(&mut self, chunk: Bytes) -> Result<(), Failure>;
    fn finish(self: Box<Self>) -> Result<(), Failure>;
}

pub(super) enum Failure {
    /// The target is there, but the object is not.
    Missing,
    TooLarge,
    Other(String),
}

impl Failure {
    pub(super) fn of(self, action: &'static str, object: String) -> ArchiveError {
        match self {
            Self::Missing => ArchiveError::Missing(object),
            Self::TooLarge => ArchiveError::Damaged { object, reason: "it is too large".to_owned() },
            Self::Other(reason) => ArchiveError::Target { action, object, reason },
        }
    }
}

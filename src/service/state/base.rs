//! The interface to the database that holds the committed state of a service.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::Key;
use crate::service::{KeyRange, Order};

/// An immutable set of entries below the layers in memory.
pub trait Base: Send + Sync {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// Returns a message if this node cannot read it.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, String>;

    /// Returns the first entries of a range in the given order: at most `limit`, and at least one unless the range is
    /// empty.
    ///
    /// # Errors
    /// Returns a message if this node cannot read them.
    fn range(&self, range: &KeyRange, order: Order, limit: usize) -> Result<Vec<(Key, Bytes)>, String>;

    /// Creates a temporary database next to this one. Returns `None` if the base is not on disk.
    ///
    /// # Errors
    /// Returns a message if this node cannot create it.
    fn scratch(&self) -> Result<Option<Box<dyn Scratch>>, String> {
        Ok(None)
    }
}

/// A temporary database, which is removed when its last reader or writer is dropped.
pub trait Scratch: Send {
    /// Applies changes, and returns a snapshot of the result.
    ///
    /// # Errors
    /// Returns a message if this node cannot write them.
    fn write(&mut self, changes: &mut dyn Iterator<Item = Change>) -> Result<Arc<dyn Base>, String>;
}

/// A change to a [`Base`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the value of a key.
    Put(Key, Bytes),
    /// Deletes all keys from the first up to, not including, the second.
    Delete(Key, Key),
}

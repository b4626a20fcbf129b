//! The interface to the database that holds the committed state of a service.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::Key;
use crate::service::{KeyRange, Order};

/// Entries that do not change, below those in memory.
pub trait Base: Send + Sync {
    /// The value of a key.
    ///
    /// # Errors
    /// Why this node cannot read it.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, String>;

    /// The next entries of a range in this order: up to `limit`, and at least one if there is any.
    ///
    /// # Errors
    /// Why this node cannot read them.
    fn range(&self, range: &KeyRange, order: Order, limit: usize) -> Result<Vec<(Key, Bytes)>, String>;

    /// Creates a temporary database beside this one. None if the base is not on a disk.
    ///
    /// # Errors
    /// Why this node cannot create it.
    fn scratch(&self) -> Result<Option<Box<dyn Scratch>>, String> {
        Ok(None)
    }
}

/// A temporary database, which is removed once nobody reads or writes it.
pub trait Scratch: Send {
    /// Makes changes, and returns all entries as they are then.
    ///
    /// # Errors
    /// Why this node cannot write them.
    fn write(&mut self, changes: &mut dyn Iterator<Item = Change>) -> Result<Arc<dyn Base>, String>;
}

/// A change of a [`Base`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the value of a key.
    Put(Key, Bytes),
    /// Deletes all keys from the first up to, not including, the second.
    Delete(Key, Key),
}

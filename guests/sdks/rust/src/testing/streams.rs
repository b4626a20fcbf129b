//! Reads the streams of a test cluster.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Client, Cluster};
use crate::outside::Stream;
use crate::{Key, Table, described};

impl Cluster {
    /// Returns all events that committed calls have emitted into a stream, oldest first.
    ///
    /// # Panics
    /// Panics if the description lacks the stream, or if an event cannot be decoded as a `T`.
    #[must_use]
    pub fn events<T: DeserializeOwned>(&self, stream: &Stream<T>) -> Vec<T> {
        let name = stream.name;
        let is_declared = self.state.schema().streams.iter().any(|own| own.name == name);
        assert!(is_declared, "the description has no stream '{name}': add it to `describe!`");

        let read = |data: &Vec<u8>| {
            described::read(data).unwrap_or_else(|error| panic!("an event of '{name}' cannot be read: {error}"))
        };
        self.state.event_log.events.get(name).into_iter().flatten().map(read).collect()
    }

    /// Returns the changes of a table, oldest first: each is a key and its row, or `None` if the row was deleted or has
    /// expired. A call causes one change for each row, in the order of the keys.
    ///
    /// The list starts again where a node would tell its readers to: after an upgrade that changes the table's types
    /// or version, and after a call or an upgrade with more than 8 MiB of changes.
    ///
    /// # Panics
    /// Panics if the description lacks the statement `changes` for the table.
    #[must_use]
    pub fn changes<K: Key, V: Serialize + DeserializeOwned>(&self, table: &Table<K, V>) -> Vec<(K, Option<V>)> {
        let name = table.name;
        assert!(
            self.state.schema().has_changes(name),
            "the table '{name}' has no stream: add `changes` to `describe!`"
        );

        let changes = self.state.event_log.changes.get(name).into_iter().flatten();
        changes.map(|(key, row)| (table.key_at(key), row.as_ref().map(|row| table.decode(row)))).collect()
    }
}

impl Client<'_> {
    /// Returns whether the description lets this client read a stream, or the changes of a table.
    ///
    /// # Panics
    /// Panics if the cluster has no description, or that has no such stream.
    #[must_use]
    pub fn may_read(&self, stream: &str) -> bool {
        let found = self.cluster.state.schema().readers().find(|(name, _)| *name == stream);
        let (_, readers) = found.unwrap_or_else(|| panic!("the description has no stream '{stream}'"));
        self.caller.is_among(readers)
    }
}

#[cfg(test)]
mod tests;

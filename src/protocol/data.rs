//! The data of a service, as an administrator reads and writes it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The refusal to read the data of a cluster that runs a backend. Commands recognize it, so it must not change.
#[cfg(feature = "server")]
pub(crate) const NO_TABLES: &str = "the cluster runs a backend, which keeps its own data: only a service has tables";

/// When the host deletes a key automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// When this session ends.
    Session(u64),
    /// At this time, in milliseconds since the Unix epoch.
    Until(u64),
}

/// A piece of a service's data, as stored. [`Description`](crate::description::Description) converts it to JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataItem {
    /// A row, or a raw key.
    Key {
        /// The key in the store, which begins with the name of its table.
        key: Bytes,
        /// Its value.
        value: Bytes,
        /// `None` if it is permanent.
        lifetime: Option<Lifetime>,
    },
    /// A timer.
    Timer {
        /// Its name.
        name: String,
        /// When it is due, in milliseconds since the Unix epoch.
        at_ms: u64,
        /// Its data.
        data: Bytes,
    },
}

impl DataItem {
    /// Its approximate size in a message, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 24;
        match self {
            Self::Key { key, value, .. } => OVERHEAD_BYTES + key.len() + value.len(),
            Self::Timer { name, data, .. } => OVERHEAD_BYTES + name.len() + data.len(),
        }
    }
}

/// What to read from a service's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataRead {
    /// The sizes of the tables.
    Tables {
        /// Counting stops at this many rows of a table.
        max_rows: u64,
    },
    /// A range of keys.
    Keys {
        /// The inclusive lower bound.
        start: Bytes,
        /// The exclusive upper bound, if any.
        end: Option<Bytes>,
        /// Whether to begin with the last key.
        is_reversed: bool,
        /// Maximum number of keys.
        limit: u64,
    },
    /// Timers in the order of their names.
    Timers {
        /// They begin after this name.
        after: Option<String>,
        /// Maximum number of timers.
        limit: u64,
    },
    /// All keys and timers, but no entries of indexes.
    All,
    /// What an upgrade would change.
    Plan(UpgradeTarget),
}

impl DataRead {
    /// Reads the first keys that begin with a prefix.
    #[must_use]
    pub fn prefix(prefix: &[u8], limit: u64) -> Self {
        Self::Keys { start: Bytes::copy_from_slice(prefix), end: Self::end_of(prefix), is_reversed: false, limit }
    }

    /// The first key after all that begin with a prefix, if there is one.
    #[must_use]
    pub fn end_of(prefix: &[u8]) -> Option<Bytes> {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
        Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
    }
}

/// A part of the answer to a [`DataRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataPart {
    /// The next keys or timers.
    Items(Vec<DataItem>),
    /// The answer to [`DataRead::Tables`].
    Tables(Vec<TableSize>),
    /// The answer to [`DataRead::Plan`].
    Plan(UpgradePlan),
    /// The answer is complete.
    End,
}

/// The size of a table. Keys that no description covers are grouped by what precedes their first zero byte.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSize {
    /// Its name.
    pub name: String,
    /// The number of rows that were counted.
    pub rows: u64,
    /// The size of their keys and values.
    pub bytes: u64,
    /// Whether it has more rows than were counted.
    pub has_more: bool,
}

/// The service that a cluster is to be upgraded to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeTarget {
    /// Its description in JSON, if it has one.
    pub description: Option<String>,
    /// Whether it exports `zraft:service/migration`.
    pub has_migration: bool,
    /// See [`UpgradeArgument::drop`](crate::description::UpgradeArgument::drop).
    #[serde(deserialize_with = "crate::codec::long_list")]
    pub drop: Vec<String>,
}

/// What an upgrade of a service would do, in sentences for its operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradePlan {
    /// What changes.
    pub changes: Vec<String>,
    /// Why the upgrade would be refused, and the way out. Empty if only the rows themselves can still show a reason.
    pub refusals: Vec<String>,
    /// Whether [`DataWrite::Prepare`] has work to do.
    pub needs_preparation: bool,
}

/// A change of a service's data. Logs contain it, so only add variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataWrite {
    /// Writes all of these items, or none.
    Import(#[serde(deserialize_with = "crate::codec::long_list")] Vec<DataItem>),
    /// Fills the next piece of the new indexes of an upgrade, and checks those rows, while the old component serves.
    Prepare(UpgradeTarget),
}

/// The result of a [`DataWrite`]. The hash chain covers it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataWritten {
    /// The items are imported, or the upgrade is prepared.
    Done,
    /// The preparation has more to do.
    Preparing {
        /// The table that it works on.
        table: String,
        /// How many rows of that table it has passed.
        rows: u64,
    },
    /// Nothing was imported, or the preparation was abandoned.
    Refused {
        /// The position of the item that is at fault, if one is.
        item: Option<u64>,
        /// Why.
        reason: String,
    },
}

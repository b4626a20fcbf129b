//! Imports into a service. Logs and the hash chain contain these types, so only add variants at the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::data::DataItem;
use crate::codec;

/// Maximum size of the items of one atomic import, in bytes. Each replica holds them in memory while it writes them.
pub const MAX_IMPORT_BYTES: usize = 256 << 20;

/// Maximum number of skipped items that the result of an import lists.
pub const MAX_LISTED_SKIPS: usize = 2_000;

/// A row or a timer to import. A row can have an older version than its table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportItem {
    /// What to write.
    pub item: DataItem,
    /// When to write it.
    pub condition: Condition,
}

impl ImportItem {
    /// An item that is written if the condition holds.
    #[must_use]
    pub fn new(item: DataItem, condition: Condition) -> Self {
        Self { item, condition }
    }

    /// An upper bound of its size in a message, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.item.size_bytes() + size_of::<Condition>()
    }
}

/// What an imported item may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition {
    /// Anything.
    Always,
    /// Nothing: its key must not exist.
    Absent,
    /// Only the item with this digest.
    Unchanged([u8; 16]),
}

impl Condition {
    /// The condition that a key still has exactly this item, or still has none.
    #[must_use]
    pub fn of(current: Option<&DataItem>) -> Self {
        current.map_or(Self::Absent, |item| {
            let digest = Sha256::digest(codec::encode(item));
            Self::Unchanged(std::array::from_fn(|at| digest[at]))
        })
    }
}

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Imported {
    /// The items were written, except some that have a condition.
    Done {
        /// How many were not written.
        skipped_count: u64,
        /// The first [`MAX_LISTED_SKIPS`] of them.
        skipped: Vec<Skipped>,
        /// How many rows without a lifetime have replaced one that was to expire.
        made_permanent: u64,
    },
    /// Nothing was written, because an item without a condition would violate a unique index. The import succeeds
    /// without the items in this list, unless the list was cut at [`MAX_LISTED_SKIPS`].
    Conflicts(Vec<Skipped>),
    /// Nothing was written.
    Refused {
        /// The position of the item that is at fault, if one is.
        item: Option<u64>,
        /// Why.
        reason: String,
    },
    /// A part waits for the remaining ones. The client never returns this.
    #[doc(hidden)]
    Staged,
}

/// An item that cannot be written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Skipped {
    /// Its position in the import.
    pub item: u64,
    /// Why.
    pub cause: SkipCause,
}

/// Why an item cannot be written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SkipCause {
    /// Its condition does not hold.
    Changed,
    /// An earlier item of the import has the same key in a unique index.
    Duplicate {
        /// The name of the index.
        index: String,
        /// That item's key in the store.
        other: Bytes,
    },
    /// A stored row that stays has the same key in a unique index.
    Taken {
        /// The name of the index.
        index: String,
        /// That row's key in the store.
        other: Bytes,
    },
}

/// The items of one log entry.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportBatch {
    /// Of several items with the same key, only the last counts.
    #[serde(deserialize_with = "crate::codec::long_list")]
    pub items: Vec<ImportItem>,
    /// The service's later IDs are above this one.
    pub last_id: u64,
    /// Set if the import is too large for one entry.
    pub part: Option<ImportPart>,
    /// If set, this must be the last named migration of the service. The empty string stands for none.
    pub migration: Option<String>,
}

/// The place of a batch in an import of several entries.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportPart {
    /// A random number that all parts share.
    pub id: u64,
    /// From zero.
    pub number: u32,
    /// The last part writes the items of all.
    pub is_last: bool,
}

//! The catalog: the indexes that the host keeps, those that it prepares for an upgrade, and the migrations that have run.
//!
//! It is part of the state, so that every write maintains them, whichever component makes it. Until the first upgrade
//! it follows from the description, and is not stored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::description::{Description, IndexLayout, Table};
use crate::service::StoreError;
use crate::service::state::layout;

/// The host gives each ID to one index, which is ready, pending or garbage. Nothing asserts that, since a restore
/// accepts any catalog that decodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::service) struct Catalog {
    next_id: u32,
    /// The complete indexes, by table.
    pub(in crate::service) ready: BTreeMap<String, Vec<Index>>,
    /// The tables that are being prepared for an upgrade, by name. Each has a [`Progress`].
    pub(in crate::service) pending: BTreeMap<String, Pending>,
    /// When the preparation is abandoned, unless it continues.
    pub(in crate::service) pending_until_ms: u64,
    /// When the parts of unfinished imports are deleted, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::service) staged_until_ms: Option<u64>,
    /// The indexes whose entries have yet to be deleted.
    pub(in crate::service) garbage: Vec<u32>,
    /// The named migrations that must not run again, besides those that the current component lists.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(in crate::service) migrations: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::service) struct Index {
    /// The prefix of its entries. No other index ever has it.
    pub(in crate::service) id: u32,
    pub(in crate::service) layout: IndexLayout,
}

/// A table as the next component describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::service) struct Pending {
    pub(in crate::service) table: Table,
    /// Set if its rows must be checked against their type: the fields that they may have beyond it.
    pub(in crate::service) check: Option<Vec<String>>,
    /// Its new indexes.
    pub(in crate::service) indexes: Vec<Index>,
    /// The ID of an index without keys. It lists the rows that did not fit when a call wrote them. The next piece looks
    /// at them again, since the same call can have resolved a duplicate.
    pub(in crate::service) suspects: u32,
}

/// How far the preparation of a table has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::service) enum Progress {
    /// It has passed this many rows, and continues at this key of the store.
    At {
        rows: u64,
        next: Bytes,
    },
    Done,
    /// A row has an older version, which only the next component can convert.
    Outdated,
    Failed(String),
}

impl Catalog {
    /// The catalog of a new cluster.
    pub(in crate::service) fn initial(description: Option<&Description>) -> Self {
        let mut catalog = Self::default();
        for table in description.iter().flat_map(|description| &description.tables) {
            let indexes: Vec<_> = layouts(table).map(|layout| catalog.new_index(layout)).collect();
            catalog.add_ready(&table.name, indexes);
        }
        catalog
    }

    pub(in crate::service) fn new_index(&mut self, layout: IndexLayout) -> Index {
        Index { id: self.new_id(), layout }
    }

    pub(in crate::service) fn new_id(&mut self) -> u32 {
        self.next_id += 1;
        self.next_id
    }

    pub(in crate::service) fn add_ready(&mut self, table: &str, indexes: Vec<Index>) {
        if !indexes.is_empty() {
            self.ready.entry(table.to_owned()).or_default().extend(indexes);
        }
    }

    /// Whether writes have nothing to maintain.
    pub(in crate::service) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.pending.is_empty()
    }

    pub(in crate::service) fn ready_of(&self, table: &str) -> &[Index] {
        self.ready.get(table).map_or(&[], Vec::as_slice)
    }

    /// The complete index of this name, with the name of its table.
    pub(in crate::service) fn find(&self, name: &str) -> Option<(&str, &Index)> {
        let mut all = self.ready.iter().flat_map(|(table, indexes)| indexes.iter().map(move |it| (&**table, it)));
        all.find(|(_, index)| index.layout.name == name)
    }

    /// When there is something to delete, in milliseconds since the Unix epoch.
    pub(in crate::service) fn deadline_ms(&self) -> Option<u64> {
        let pending_ms = (!self.pending.is_empty()).then_some(self.pending_until_ms);
        if self.garbage.is_empty() { pending_ms.into_iter().chain(self.staged_until_ms).min() } else { Some(0) }
    }

    /// JSON, whose parser limits the nesting of types.
    pub(in crate::service) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("its keys are strings").into()
    }

    pub(in crate::service) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        serde_json::from_slice(value).map_err(|_| layout::damaged("the catalog"))
    }
}

impl Progress {
    pub(in crate::service) fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    pub(in crate::service) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        codec::decode(value).map_err(|_| layout::damaged("the progress of an upgrade"))
    }
}

/// The layouts of a table's indexes. A description whose indexes have none does not parse.
pub(in crate::service) fn layouts(table: &Table) -> impl Iterator<Item = IndexLayout> {
    table.indexes.iter().filter_map(|index| IndexLayout::of(table, index).ok())
}

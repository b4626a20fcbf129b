//! The items of the first build.

use serde::{Deserialize, Serialize};
use zraft_service::Table;

pub(crate) const ITEMS: Table<String, Item> = Table::new("items");

#[derive(Serialize, Deserialize)]
pub(crate) struct Item {
    value: u64,
}

impl Item {
    pub(crate) fn new(value: u64) -> Self {
        Self { value }
    }

    pub(crate) fn value(&self) -> u64 {
        self.value
    }
}

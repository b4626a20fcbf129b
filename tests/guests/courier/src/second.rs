//! The items of the second build, whose values are strings.

use serde::{Deserialize, Serialize};
use zraft_service::Table;

pub(crate) const ITEMS: Table<String, Item> =
    Table::new("items").version(2, |old| Item::new(old.read::<OldItem>().value));

#[derive(Deserialize)]
struct OldItem {
    value: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Item {
    value: String,
}

impl Item {
    pub(crate) fn new(value: u64) -> Self {
        Self { value: value.to_string() }
    }

    pub(crate) fn value(&self) -> u64 {
        self.value.parse().expect("the value of an item is a number")
    }
}

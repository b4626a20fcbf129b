//! The tables of the first build.

use serde::{Deserialize, Serialize};
use zraft_service::{Index, Table};

use crate::Item;

pub(crate) const ITEMS: Table<u64, Item> = Table::new("items").indexed(&[&BY_NAME]);
pub(crate) const BY_NAME: Index<String, u64, Item> = Index::new("items.name", |_, item| name_key(&item.name));
pub(crate) const DEPOSITS: Table<u64, Deposit> = Table::new("deposits");

/// A number of euros.
#[derive(Serialize, Deserialize)]
pub(crate) struct Deposit(u32);

impl Deposit {
    pub(crate) fn of_euros(euros: u32) -> Self {
        Self(euros)
    }

    pub(crate) fn cents(&self) -> u64 {
        u64::from(self.0) * 100
    }
}

pub(crate) fn name_key(name: &str) -> String {
    name.to_owned()
}

pub(crate) fn count_group(_group: u32) -> Option<u32> {
    None
}

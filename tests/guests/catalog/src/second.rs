//! The tables of the second build: a new index of the host, a changed computed index, and a table with a new version.

use serde::{Deserialize, Serialize};
use zraft_service::{Index, Table};

use crate::Item;

pub(crate) const ITEMS: Table<u64, Item> = Table::new("items").indexed(&[&BY_NAME, &BY_GROUP]);
pub(crate) const BY_NAME: Index<String, u64, Item> =
    Index::new("items.name", |_, item: &Item| name_key(&item.name)).version(2);
const BY_GROUP: Index<u32, u64, Item> = Index::on("items.group", &["group"]);
pub(crate) const DEPOSITS: Table<u64, Deposit> = Table::new("deposits").version(2, |old| Deposit::of_euros(old.read()));

#[derive(Serialize, Deserialize)]
pub(crate) struct Deposit {
    cents: u64,
}

impl Deposit {
    pub(crate) fn of_euros(euros: u32) -> Self {
        Self { cents: u64::from(euros) * 100 }
    }

    pub(crate) fn cents(&self) -> u64 {
        self.cents
    }
}

pub(crate) fn name_key(name: &str) -> String {
    name.to_lowercase()
}

pub(crate) fn count_group(group: u32) -> Option<u32> {
    Some(BY_GROUP.keys(group).count() as u32)
}

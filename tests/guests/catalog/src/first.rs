//! The tables of the first build. With the feature `grouped`, they have one more index of the host.

use serde::{Deserialize, Serialize};
use zraft_service::{Index, Table};

use crate::Item;

#[cfg(not(feature = "grouped"))]
pub(crate) const ITEMS: Table<u64, Item> = Table::new("items").indexed(&[&BY_NAME]);
#[cfg(feature = "grouped")]
pub(crate) const ITEMS: Table<u64, Item> = Table::new("items").indexed(&[&BY_NAME, &BY_GROUP]);
#[cfg(feature = "grouped")]
pub(crate) const BY_GROUP: Index<u32, u64, Item> = Index::on("items.group", &["group"]);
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

#[cfg(not(feature = "grouped"))]
pub(crate) fn count_group(_group: u32) -> Option<u32> {
    None
}

#[cfg(feature = "grouped")]
pub(crate) fn count_group(group: u32) -> Option<u32> {
    Some(BY_GROUP.keys(group).count() as u32)
}

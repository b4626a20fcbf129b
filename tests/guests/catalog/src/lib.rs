//! A service for tests of upgrades. Its interface is `wit/catalog.wit`, and its builds differ in their tables.

#[cfg_attr(not(feature = "second"), path = "first.rs")]
#[cfg_attr(feature = "second", path = "second.rs")]
mod tables;
#[cfg(test)]
mod tests;

use zraft_service::{Lifetime, context};

#[cfg(not(feature = "grouped"))]
zraft_service::service!(Catalog);
#[cfg(feature = "grouped")]
zraft_service::service!(Catalog, features: ["grouped"]);

use exports::test::catalog::api::{Guest, Item};
use tables::{BY_NAME, DEPOSITS, ITEMS};

const GROUPS: u64 = 1000;

zraft_service::describe! {
    include ITEMS, DEPOSITS;

    command fill: users;
    command put: users;
    command put_for: users;
    command remove: users;
    query get: users;
    query by_group: users;
    query by_name: users;
    #[cfg(feature = "grouped")]
    command scan_and_copy: users;
    command set_deposit: users;
    query deposit: users;
}

/// The service.
pub struct Catalog;

impl Guest for Catalog {
    fn fill(first: u64, count: u32) {
        for id in (first..).take(count as usize) {
            ITEMS.put(id, &Item { name: format!("Item {id}"), group: (id % GROUPS) as u32, price: id });
        }
    }

    fn put(id: u64, item: Item) {
        ITEMS.put(id, &item);
    }

    fn put_for(id: u64, item: Item, ms: u32) -> bool {
        ITEMS.put_for(id, &item, Lifetime::Until(context::now_ms() + u64::from(ms)))
    }

    fn remove(id: u64) {
        ITEMS.remove(id);
    }

    fn get(id: u64) -> Option<Item> {
        ITEMS.get(id)
    }

    fn by_group(group: u32) -> Option<u32> {
        tables::count_group(group)
    }

    fn by_name(name: String) -> Vec<u64> {
        BY_NAME.keys(tables::name_key(&name)).collect()
    }

    #[cfg(feature = "grouped")]
    fn scan_and_copy(copies: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
        use zraft_service::store;

        let mut scan = ITEMS.ordered_by(&tables::BY_GROUP);
        let first = scan.next();

        let key = |id: u64| [&b"items\0"[..], &id.to_be_bytes()].concat();
        for (target, source) in copies {
            match store::get(&key(source)) {
                Some(row) => store::put(&key(target), &row),
                None => store::delete(&key(target)),
            }
        }
        first.into_iter().chain(scan).map(|(id, item)| (id, item.price)).collect()
    }

    fn set_deposit(id: u64, euros: u32) {
        DEPOSITS.put(id, &tables::Deposit::of_euros(euros));
    }

    fn deposit(id: u64) -> Option<u64> {
        DEPOSITS.get(id).map(|deposit| deposit.cents())
    }
}

//! A derived backend takes over the state of an earlier version.
#![cfg(feature = "calls")]
#![allow(missing_docs)]

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zraft_backend::testing::{Cluster, Fixture};
use zraft_backend::{Backend, OldState, Origin, api};

#[api]
trait Balances {
    fn balance(&self, name: String) -> Option<u64>;
}

#[derive(Serialize, Deserialize)]
struct FirstBank {
    balances: BTreeMap<String, u64>,
}

#[derive(Backend, Default, Serialize, Deserialize)]
#[backend(api = BalancesApi, version = "bank 2", migrations = &[("bank 1", from_first)])]
struct Bank {
    accounts: BTreeMap<String, Account>,
}

fn from_first(old: OldState, _: &Origin) -> Result<Bank, String> {
    let FirstBank { balances } = old.decode()?;
    let accounts = balances.into_iter().map(|(name, cents)| (name, Account { cents, is_frozen: false }));
    Ok(Bank { accounts: accounts.collect() })
}

#[derive(Serialize, Deserialize)]
struct Account {
    cents: u64,
    is_frozen: bool,
}

impl Balances for Bank {
    fn balance(&self, name: String) -> Option<u64> {
        self.accounts.get(&name).map(|account| account.cents)
    }
}

#[test]
fn the_balances_survive() {
    let first = FirstBank { balances: [("ann".to_owned(), 250)].into() };
    let mut cluster = Cluster::<Bank>::upgrade_from(Fixture::new("bank 1", &first)).unwrap();
    assert_eq!(cluster.call(balance("ann".to_owned())), Some(250));
    cluster.check();
}

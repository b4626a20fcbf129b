//! The manual's recipe for a new format of the state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zraft_backend::testing::{Cluster, Fixture};
use zraft_backend::{Apply, Backend, Bincode, Migration, Query};

/// The state of "bank 1".
#[derive(Serialize, Deserialize)]
struct FirstBank {
    balances: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
struct Bank {
    accounts: BTreeMap<String, Account>,
}

#[derive(Serialize, Deserialize)]
struct Account {
    cents: u64,
    is_frozen: bool,
}

impl Backend for Bank {
    const VERSION: &str = "bank 2";
    const MIGRATIONS: &[(&str, Migration<Self>)] = &[("bank 1", |old, _| {
        let FirstBank { balances } = old.decode()?;
        let accounts = balances.into_iter().map(|(name, cents)| (name, Account { cents, is_frozen: false }));
        Ok(Self { accounts: accounts.collect() })
    })];
    type Codec = Bincode;
    type Command = (String, u64);
    type Query = String;
    type Reply = u64;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self { accounts: BTreeMap::new() })
    }

    fn apply(&mut self, (name, cents): (String, u64), _at: &mut Apply) -> Result<u64, String> {
        let account = self.accounts.entry(name).or_insert(Account { cents: 0, is_frozen: false });
        account.cents = account.cents.checked_add(cents).ok_or("the account is full")?;
        Ok(account.cents)
    }

    fn query(&self, name: String, _at: &mut Query) -> Result<u64, String> {
        Ok(self.accounts.get(&name).ok_or("there is no such account")?.cents)
    }
}

zraft_backend::export!(Bank);

#[test]
fn balances_survive_the_upgrade() {
    let first = FirstBank { balances: [("ann".to_owned(), 250)].into() };
    let mut cluster = Cluster::<Bank>::upgrade_from(Fixture::new("bank 1", &first)).unwrap();
    assert_eq!(cluster.query(&"ann".to_owned()), Ok(250));
    cluster.check();
}

#[test]
fn the_new_build_restores_its_own_snapshots() {
    let first = FirstBank { balances: [("ann".to_owned(), 250)].into() };
    let mut cluster = Cluster::<Bank>::upgrade_from(Fixture::new("bank 1", &first)).unwrap();
    cluster.write(&("ann".to_owned(), 50)).unwrap();
    cluster.restart();
    cluster.check();

    let mut rebuilt = Cluster::<Bank>::upgrade_from(cluster.fixture()).unwrap();
    assert_eq!(rebuilt.query(&"ann".to_owned()), Ok(300));
}

#[test]
fn other_versions_and_other_types_are_refused() {
    let refusal = |version| Cluster::<Bank>::upgrade_from(Fixture::new(version, &7u8)).err().unwrap();
    assert_eq!(refusal("bank 3"), "the snapshot's format is 'bank 3' and this backend reads 'bank 2'");
    assert!(refusal("bank 1").starts_with("the migration from 'bank 1' has failed: "));
}

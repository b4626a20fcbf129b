//! A cluster of the backend `accounts`, which does the work of `transfers` as backends did up to version 0.5.0: with enums
//! for its messages, with keys, and with the standard allocator.

use zraft::load::{LoadClient, Plan, Service};
use zraft::{Cluster, JsonApi};
use zraft_test_support::accounts::{Action, Command, Query, Reply, View};
use zraft_test_support::waiting::runtime;

use super::cluster::{NOTE_BYTES, cluster_name, fill_steps};
use super::payee;
use crate::comparison::System as _;
use crate::period::{Period, connect_all};
use crate::processes::MAX_WAIT;
use crate::zraft_nodes::Zraft;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/accounts.wasm");

pub struct EnumAccounts<'a> {
    zraft: &'a Zraft,
    name: String,
}

impl<'a> EnumAccounts<'a> {
    pub fn create(zraft: &'a Zraft, count: u64) -> Self {
        let accounts = Self { zraft, name: cluster_name() };
        zraft.create(&accounts.name, FILE);

        runtime().block_on(async {
            let teller = accounts.teller(count).await.expect("the new cluster is available");
            for accounts in fill_steps(count) {
                teller.send(Action::Fill { accounts, note_bytes: NOTE_BYTES }).await.expect("the accounts fit");
            }
        });
        accounts
    }

    pub fn measure(&self, plan: &Plan, connections: usize) -> Period {
        let service = Connections { cluster: self, accounts: plan.keys, count: connections };
        Period::measure(self.zraft.nodes(), &service, plan)
    }

    async fn teller(&self, accounts: u64) -> zraft::Result<Teller> {
        let handle = self.zraft.front().await?.with_timeout(MAX_WAIT).cluster(&self.name).await?;
        Ok(Teller { handle, accounts })
    }
}

struct Connections<'a> {
    cluster: &'a EnumAccounts<'a>,
    accounts: u64,
    count: usize,
}

impl Service for Connections<'_> {
    type Client = Teller;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<Teller>, String> {
        let connect = async || {
            let teller = self.cluster.teller(self.accounts).await.map_err(|error| error.to_string())?;
            // The first write opens a session, which must not be part of the load.
            teller.send(Action::Nothing).await?;
            Ok(teller)
        };
        let connections = connect_all(self.count, connect).await?;
        Ok(connections.into_iter().cycle().take(count).collect())
    }
}

#[derive(Clone)]
struct Teller {
    handle: Cluster<JsonApi<Command, Query, Reply>>,
    accounts: u64,
}

impl Teller {
    async fn send(&self, action: Action) -> Result<(), String> {
        self.handle.write(&Command::new(action)).await.map(drop).map_err(|error| error.to_string())
    }
}

impl LoadClient for Teller {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        self.send(Action::Transfer { from: key as u32, to: payee(key, value, self.accounts) as u32, amount: 1 }).await
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.handle.read(&Query::new(View::Balance(key as u32))).await.map(drop).map_err(|error| error.to_string())
    }
}

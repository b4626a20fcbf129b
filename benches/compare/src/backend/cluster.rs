//! A cluster of the backend `accounts`. A write is a transfer between two accounts, and a read gets a balance.

use zraft::load::{LoadClient, Plan, Service};
use zraft::{Cluster, JsonApi};
use zraft_test_support::accounts::{Action, Command, Query, Reply, View};
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::waiting::runtime;

use super::payee;
use crate::comparison::System;
use crate::period::{Period, connect_all};
use crate::processes::MAX_WAIT;
use crate::zraft_nodes::Zraft;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/accounts.wasm");

pub const NOTE_BYTES: u32 = 100;
/// The fuel of one command is enough for this many new accounts.
const FILL_STEP: usize = 10_000;
/// The rounds of computation that take about 0.1 ms.
pub const SLOW_ROUNDS: u64 = 50_000;

pub type Handle = Cluster<JsonApi<Command, Query, Reply>>;

pub struct Accounts<'a> {
    pub zraft: &'a Zraft,
    pub name: String,
    pub count: u64,
    /// The computation in each command.
    rounds: u64,
}

impl<'a> Accounts<'a> {
    pub fn create(zraft: &'a Zraft, count: u64) -> Self {
        let accounts = Self { zraft, name: format!("accounts-{count}"), count, rounds: 0 };
        zraft.create(&accounts.name, FILE);

        runtime().block_on(async {
            let handle = accounts.handle().await.expect("the new cluster is available");
            for count in (0..count).step_by(FILL_STEP).skip(1).chain([count]) {
                let fill = Action::Fill { accounts: count as u32, note_bytes: NOTE_BYTES };
                handle.write(&Command::new(fill)).await.expect("the accounts fit");
            }
        });
        accounts
    }

    pub fn with_rounds(self, rounds: u64) -> Self {
        Self { rounds, ..self }
    }

    /// Opens a connection of its own.
    pub async fn handle(&self) -> zraft::Result<Handle> {
        self.zraft.front().await?.with_timeout(MAX_WAIT).cluster(&self.name).await
    }

    /// The target of a load on the first `accounts`, through this many connections.
    pub fn service(&self, accounts: u64, connections: usize) -> impl Service<Client = Teller> {
        Connections { cluster: self, accounts, count: connections }
    }
}

impl System for Accounts<'_> {
    fn name(&self) -> &'static str {
        "zraft"
    }

    fn about(&self) -> String {
        "a serde backend with JSON through zraft::connect, default settings, mutual TLS".to_owned()
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.zraft.nodes()
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Period {
        Period::measure(self.nodes(), &self.service(plan.keys, connections), plan)
    }
}

struct Connections<'a> {
    cluster: &'a Accounts<'a>,
    accounts: u64,
    count: usize,
}

impl Service for Connections<'_> {
    type Client = Teller;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<Teller>, String> {
        let connect = async || {
            let handle = self.cluster.handle().await.map_err(|error| error.to_string())?;
            let teller = Teller { handle, accounts: self.accounts, rounds: self.cluster.rounds };
            // The first write opens a session, which must not be part of the load.
            teller.transfer(0, 1).await?;
            Ok(teller)
        };
        let connections = connect_all(self.count, connect).await?;
        Ok(connections.into_iter().cycle().take(count).collect())
    }
}

/// One client.
#[derive(Clone)]
pub struct Teller {
    handle: Handle,
    accounts: u64,
    rounds: u64,
}

impl Teller {
    async fn transfer(&self, from: u64, to: u64) -> Result<(), String> {
        let command = transfer(from, to).with_rounds(self.rounds);
        self.handle.write(&command).await.map(drop).map_err(|error| error.to_string())
    }
}

impl LoadClient for Teller {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        self.transfer(key, payee(key, value, self.accounts)).await
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.handle.read(&Query::new(View::Balance(key as u32))).await.map(drop).map_err(|error| error.to_string())
    }
}

pub fn transfer(from: u64, to: u64) -> Command {
    Command::new(Action::Transfer { from: from as u32, to: to as u32, amount: 1 })
}

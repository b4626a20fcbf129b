//! A cluster of the backend `transfers`. A write is a transfer between two accounts, and a read gets a balance.

use std::sync::atomic::{AtomicUsize, Ordering};

use zraft::Cluster;
use zraft::load::{LoadClient, Plan, Service};
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::waiting::runtime;

use super::payee;
use super::transfers::{self, BankApi};
use crate::comparison::System;
use crate::period::{Period, connect_all};
use crate::processes::MAX_WAIT;
use crate::zraft_nodes::Zraft;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/transfers.wasm");

pub const NOTE_BYTES: u32 = 100;
/// The fuel of one command is enough for this many new accounts.
const FILL_STEP: usize = 10_000;
/// The rounds of computation that take about 0.1 ms.
pub const SLOW_ROUNDS: u64 = 50_000;

pub type Handle = Cluster<BankApi>;

pub struct Accounts<'a> {
    pub zraft: &'a Zraft,
    pub name: String,
    pub count: u64,
    /// The computation in each command.
    rounds: u64,
}

impl<'a> Accounts<'a> {
    pub fn create(zraft: &'a Zraft, count: u64) -> Self {
        let accounts = Self { zraft, name: cluster_name(), count, rounds: 0 };
        zraft.create(&accounts.name, FILE);

        runtime().block_on(async {
            let handle = accounts.handle().await.expect("the new cluster is available");
            for count in fill_steps(count) {
                handle.call(transfers::fill(count, NOTE_BYTES)).await.expect("the accounts fit");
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
        let call = match self.rounds {
            0 => transfers::transfer(from as u32, to as u32, 1),
            rounds => transfers::slow_transfer(from as u32, to as u32, 1, rounds),
        };
        self.handle.call(call).await.map(drop).map_err(|error| error.to_string())
    }
}

impl LoadClient for Teller {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        self.transfer(key, payee(key, value, self.accounts)).await
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.handle.call(transfers::balance(key as u32)).await.map(drop).map_err(|error| error.to_string())
    }
}

/// The number of accounts after each command that fills a new cluster.
pub fn fill_steps(count: u64) -> impl Iterator<Item = u32> {
    (0..count as u32).step_by(FILL_STEP).skip(1).chain([count as u32])
}

/// Returns a name that no cluster has yet.
pub fn cluster_name() -> String {
    static CLUSTERS: AtomicUsize = AtomicUsize::new(0);
    format!("accounts-{}", CLUSTERS.fetch_add(1, Ordering::Relaxed))
}

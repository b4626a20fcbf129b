//! The accounts in etcd, where a transfer is an optimistic transaction. A value is only the balance.

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp, TxnOpResponse, TxnResponse};
use zraft::load::{LoadClient, Plan, Service, key_name};
use zraft_test_support::accounts::OPENING_BALANCE;
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::waiting::runtime;

use super::payee;
use crate::KEYS;
use crate::comparison::System;
use crate::etcd::Etcd;
use crate::period::Period;

/// etcd's default limit is 128.
const PUTS_PER_TRANSACTION: u64 = 100;

pub struct Transactions(Etcd);

impl Transactions {
    /// Opens [`KEYS`] accounts.
    pub fn open_accounts(etcd: Etcd) -> Self {
        runtime().block_on(async {
            let mut client = etcd.connect(1, 1).await.expect("etcd is available").remove(0);
            for first in (0..KEYS).step_by(PUTS_PER_TRANSACTION as usize) {
                let puts: Vec<_> = (first..first + PUTS_PER_TRANSACTION).map(|key| put(key, OPENING_BALANCE)).collect();
                client.txn(Txn::new().and_then(puts)).await.expect("etcd stores the accounts");
            }
        });
        Self(etcd)
    }
}

impl System for Transactions {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn about(&self) -> String {
        format!("{}, transactions with retries", self.0.about())
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.0.nodes()
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Period {
        Period::measure(self.nodes(), &Connections { etcd: &self.0, accounts: plan.keys, count: connections }, plan)
    }
}

struct Connections<'a> {
    etcd: &'a Etcd,
    accounts: u64,
    count: usize,
}

impl Service for Connections<'_> {
    type Client = Teller;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<Teller>, String> {
        let clients = self.etcd.connect(self.count, count).await?;
        Ok(clients.into_iter().map(|client| Teller { client, accounts: self.accounts }).collect())
    }
}

struct Teller {
    client: Client,
    accounts: u64,
}

/// An account, as a transaction has read it.
struct Account {
    balance: u64,
    revision: i64,
}

impl Teller {
    /// A commit that meets a conflict returns the current accounts, so each retry takes one round trip.
    async fn transfer(&mut self, from: u64, to: u64) -> Result<(), etcd_client::Error> {
        // The commit validates what was read, so that needs no quorum.
        let gets = || [from, to].map(|key| TxnOp::get(key_name(key), Some(GetOptions::new().with_serializable())));
        let mut response = self.client.txn(Txn::new().and_then(gets())).await?;
        loop {
            let [payer, payee] = accounts_in(&response);
            let unchanged = [(from, payer.revision), (to, payee.revision)]
                .map(|(key, revision)| Compare::mod_revision(key_name(key), CompareOp::Equal, revision));
            let puts = [put(from, payer.balance - 1), put(to, payee.balance + 1)];

            response = self.client.txn(Txn::new().when(unchanged).and_then(puts).or_else(gets())).await?;
            if response.succeeded() {
                return Ok(());
            }
        }
    }
}

impl LoadClient for Teller {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        self.transfer(key, payee(key, value, self.accounts)).await.map_err(|error| error.to_string())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.client.get(key_name(key), None).await.map(drop).map_err(|error| error.to_string())
    }
}

fn put(key: u64, balance: u64) -> TxnOp {
    TxnOp::put(key_name(key), balance.to_le_bytes(), None)
}

fn accounts_in(response: &TxnResponse) -> [Account; 2] {
    let responses = response.op_responses();
    [0, 1].map(|at| {
        let TxnOpResponse::Get(got) = &responses[at] else { panic!("etcd answers a get with a get") };
        let stored = &got.kvs()[0];
        let balance = u64::from_le_bytes(stored.value().try_into().expect("a value is a balance"));
        Account { balance, revision: stored.mod_revision() }
    })
}

//! The clients of the benchmark: the calls that they make, their pace, and the outcomes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use zraft::client::{LightSession, SessionOptions};
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, JsonApi};
use zraft_test_support::accounts::{Action, Command, Query, Reply, View};
use zraft_test_support::components::write_spin;
use zraft_test_support::waiting::MAX_WORK;

use crate::harness::Nodes;

const ACCOUNTS: u32 = 10_000;

/// The interval between calls that must not wait for each other.
const PACE: Duration = Duration::from_millis(400);

/// On a fast CPU, a call of 100 ms exceeds the default budget.
const FUEL: &str = "10000000000";

/// A kind of call. Each has a cluster of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// `LightSession::write`, to a backend without a state.
    Light,
    /// `Cluster::write`, to the backend `accounts`.
    Write,
    /// `Cluster::watch`, likewise. Its trigger is dropped at once.
    Watch,
}

impl Call {
    pub const ALL: [Self; 3] = [Self::Light, Self::Write, Self::Watch];

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|call| call.name() == name)
    }

    /// Its name on the command line, and that of its cluster.
    pub fn name(self) -> &'static str {
        match self {
            Self::Light => "light",
            Self::Write => "write",
            Self::Watch => "watch",
        }
    }

    /// A command for its cluster that costs nothing.
    pub fn free_command(self) -> Vec<u8> {
        match self {
            Self::Light => vec![0; 4],
            Self::Write | Self::Watch => serde_json::to_vec(&Command::new(Action::Nothing)).unwrap(),
        }
    }

    pub fn create_cluster(self, nodes: &Nodes, dir: &Path) {
        if self == Self::Light {
            return nodes.create(self.name(), &write_spin(dir), &[]);
        }

        let accounts = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/accounts.wasm");
        nodes.create(self.name(), accounts, &["--apply-fuel", FUEL, "--query-fuel", FUEL]);
        let fill = serde_json::to_string(&Command::new(Action::Fill { accounts: ACCOUNTS, note_bytes: 20 })).unwrap();
        nodes.run_ok(&["write", &nodes.list(self.name(), &[0]), &fill]);
    }
}

/// A client with its own connection, and the cost of its calls. Clones share one handle.
#[derive(Clone)]
pub struct Caller {
    handle: Handle,
    rounds: u32,
    timeout: Duration,
}

#[derive(Clone)]
enum Handle {
    Light(Arc<LightSession>),
    Write(Cluster<JsonApi<Command, Query, Reply>>),
    Watch(Cluster<JsonApi<Command, Query, Reply>>),
}

#[derive(Debug, Default)]
pub struct Outcomes {
    /// Answers within the timeout.
    pub answered: f64,
    pub late: f64,
    pub not_applied: f64,
    pub unknown: f64,
}

impl Outcomes {
    pub fn percent_answered(&self) -> f64 {
        100.0 * self.answered / (self.answered + self.late + self.not_applied + self.unknown)
    }

    /// The share of the failures. It is NaN without any, which misses the target: there was no overload.
    pub fn percent_not_applied(&self) -> f64 {
        100.0 * self.not_applied / (self.not_applied + self.unknown)
    }
}

impl Caller {
    /// Of the options, a cluster's handle takes only the timeout of requests.
    pub async fn new(nodes: &Nodes, call: Call, rounds: f64, options: SessionOptions) -> Self {
        let timeout = options.request_timeout;
        let cluster = async {
            let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
            let zraft = zraft::connect(nodes.address_list(), credentials).await.unwrap().with_timeout(timeout);
            until_ok(|| zraft.cluster(call.name())).await
        };
        let peers = nodes.peers(call.name());
        let handle = match call {
            Call::Light => Handle::Light(Arc::new(LightSession::with_options(nodes.client(), peers, options))),
            Call::Write => Handle::Write(cluster.await),
            Call::Watch => Handle::Watch(cluster.await),
        };

        let caller = Self { handle, rounds: rounds as u32, timeout };
        caller.until_served().await;
        caller
    }

    /// Waits until a call without cost succeeds, and so until any backlog is gone.
    pub async fn until_served(&self) {
        let free = Self { rounds: 0, ..self.clone() };
        until_ok(|| free.clone().call(0)).await;
    }

    /// Times calls at a fixed pace, so that a backlog would delay all of them. A failure counts as infinitely slow.
    pub async fn latencies_ms(&self, count: u32) -> Vec<f64> {
        let results = self.spread(count, count * PACE).await;
        results.into_iter().map(|result| result.map_or(f64::INFINITY, |took| 1e3 * took.as_secs_f64())).collect()
    }

    /// Makes calls evenly over `duration`, and counts their outcomes.
    pub async fn send(&self, count: u32, duration: Duration) -> Outcomes {
        let mut outcomes = Outcomes::default();
        for result in self.spread(count, duration).await {
            match result {
                Ok(took) if took <= self.timeout => outcomes.answered += 1.0,
                Ok(_) => outcomes.late += 1.0,
                Err(error) if error.may_be_applied() => outcomes.unknown += 1.0,
                Err(_) => outcomes.not_applied += 1.0,
            }
        }
        outcomes
    }

    /// No call waits for the answer to an earlier one.
    async fn spread(&self, count: u32, duration: Duration) -> Vec<zraft::Result<Duration>> {
        let began = Instant::now();
        let mut calls = JoinSet::new();
        for number in 0..count {
            sleep_until(began + duration * number / count).await;
            calls.spawn(self.clone().call(number));
        }
        calls.join_all().await
    }

    /// Makes one call, and returns its latency.
    async fn call(self, number: u32) -> zraft::Result<Duration> {
        let began = Instant::now();
        let account = number % ACCOUNTS;
        match &self.handle {
            Handle::Light(session) => {
                session.write(self.rounds.to_le_bytes().to_vec()).await?;
            }
            Handle::Write(cluster) => {
                let transfer = Action::Transfer { from: account, to: (account + 1) % ACCOUNTS, amount: 1 };
                cluster.write(&Command::new(transfer).with_rounds(self.rounds.into())).await?;
            }
            Handle::Watch(cluster) => {
                let balance = Query::new(View::Balance(account)).with_rounds(self.rounds.into());
                drop(cluster.watch(&balance).await?);
            }
        }
        Ok(began.elapsed())
    }
}

/// Retries what is not measured, since a busy peer can miss a short timeout.
async fn until_ok<T, F: Future<Output = zraft::Result<T>>>(attempt: impl Fn() -> F) -> T {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(began.elapsed() < MAX_WORK, "the cluster does not serve: {error}"),
        }
        sleep(PACE).await;
    }
}

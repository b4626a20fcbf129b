//! Compares calls of the service `ledger`, in each language, with puts to etcd. A call reads one row and writes two.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use zraft::client::{LightSession, Service};
use zraft::load::{self, LoadClient, Plan, key_name};
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::waiting::{runtime, until_some};

use crate::comparison::{self, Scenario, System};
use crate::period::{Kind, Period};
use crate::processes::RunDir;
use crate::table::Target;
use crate::zraft_nodes::{Zraft, connect, patient};
use crate::{Arguments, KEYS, etcd};

pub const LEDGER: &str = "ledger";
pub const LEDGER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/ledger.wasm");

/// The languages other than Rust. Their components are too large to commit.
const LANGUAGES: [&str; 2] = ["typescript", "python"];

const CLIENTS: usize = 256;
const TARGETS: [Target; 1] = [Target { to: etcd::NAME, must: None, goal: 3.0 }];

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start_nodes(run_dir, binary, |_, _| String::new());
    let mut ledgers = vec![Ledger::create(&zraft, "rust", LEDGER_FILE)];
    for language in LANGUAGES.into_iter().filter(|language| !arguments.leaves_out(language)) {
        ledgers.push(Ledger::create(&zraft, language, &build(binary, run_dir.path(), language)));
    }
    let etcd = arguments.etcd(run_dir);

    let mut systems: Vec<_> = ledgers.iter().map(|ledger| ledger as &dyn System).collect();
    systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
    comparison::run(arguments, &systems, &[Scenario::shared(Kind::Writes, CLIENTS, &TARGETS)]);
}

/// Builds the ledger into `dir`, and returns its file.
fn build(binary: &Path, dir: &Path, language: &str) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../guests/build-examples");
    let built = Command::new(script).arg(dir).args([language, LEDGER]).env("ZRAFT", binary).status();
    assert!(
        built.is_ok_and(|status| status.success()),
        "install the tools of {language}, or pass --without {language}"
    );
    format!("{}/{language}/{LEDGER}.wasm", dir.display())
}

/// Calls a function that takes a key and a number.
pub fn call_for_each_key(zraft: &Zraft, cluster: &str, function: &str) {
    let call_all = async || {
        let service = &services(zraft, cluster, 1, 1).await?[0];
        let call = async |key| service.call(function, &json!([key_name(key), u32::MAX]), None).await.map(drop);
        stream::iter(0..KEYS).map(Ok).try_for_each_concurrent(CLIENTS, call).await.map_err(|error| error.to_string())
    };
    until_some("preparing the service", || runtime().block_on(call_all()).map_err(|error| eprintln!("{error}")).ok());
}

/// Creates service clients that share `connections` connections.
async fn services(zraft: &Zraft, cluster: &str, connections: usize, count: usize) -> Result<Vec<Service>, String> {
    let clients = connect(&zraft.credentials, connections)?;
    let session = |number: usize| {
        LightSession::with_options(clients[number % clients.len()].clone(), zraft.peers(cluster), patient())
    };
    let first = Service::new(session(0)).await.map_err(|error| error.to_string())?;
    let interface = first.interface();
    Ok((0..count).map(|number| Service::with_interface(session(number), Arc::clone(&interface))).collect())
}

/// A cluster of some build of the ledger.
pub struct Ledger<'a> {
    zraft: &'a Zraft,
    cluster: &'static str,
}

impl<'a> Ledger<'a> {
    /// Creates the cluster, with an account for each key.
    pub fn create(zraft: &'a Zraft, cluster: &'static str, file: &str) -> Self {
        zraft.create(cluster, file);
        call_for_each_key(zraft, cluster, "book");
        Self { zraft, cluster }
    }
}

impl System for Ledger<'_> {
    fn name(&self) -> &'static str {
        self.cluster
    }

    fn about(&self) -> String {
        "the service ledger, default settings, mutual TLS".to_owned()
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.zraft.nodes()
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Period {
        Period::measure(self.nodes(), &AtLeader { ledger: self, connections }, plan)
    }
}

/// The leader, reached through a number of connections.
struct AtLeader<'a> {
    ledger: &'a Ledger<'a>,
    connections: usize,
}

impl load::Service for AtLeader<'_> {
    type Client = LedgerClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<LedgerClient>, String> {
        let services = services(self.ledger.zraft, self.ledger.cluster, self.connections, count).await?;
        Ok(services.into_iter().map(LedgerClient).collect())
    }
}

struct LedgerClient(Service);

impl LoadClient for LedgerClient {
    async fn write(&mut self, key: u64, _value: &[u8]) -> Result<(), String> {
        self.0.call("book", &json!([key_name(key), 1]), None).await.map(drop).map_err(|error| error.to_string())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.0.query("balance", &json!([key_name(key)])).await.map(drop).map_err(|error| error.to_string())
    }
}

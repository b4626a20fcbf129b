//! Compares service calls with the kv backend and with etcd, and queries on all CPUs with queries on one.
//!
//! Each command of the `ledger` service reads one row and writes two. The commands of the bundled `seats` alternate
//! between `hold` and `confirm`, and also set or cancel a timer.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use zraft::client::{LightSession, Service};
use zraft::load::{self, LoadClient, Measurement, Plan, key_name};
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::waiting::{runtime, until_some};

use crate::comparison::{Kind, Scenario, System, Target};
use crate::processes::RunDir;
use crate::zraft_nodes::{Zraft, connect, patient};
use crate::{Arguments, CLIENTS_A_CONNECTION, CONNECTIONS, KEYS, etcd};

/// The cluster names of the services.
pub const SEATS: &str = "seats";
pub const LEDGER: &str = "ledger";
pub const LEDGER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/ledger.wasm");

/// The number of rows that a ledger query reads. It is large enough that the queries, not the load generator, use the
/// CPUs.
const QUERIED_ROWS: u32 = 200;

const CLIENTS: [usize; 3] = [1, 64, 256];
/// The number of clients in the query benchmark.
const ASKING: usize = 256;

/// The target: a number of clients, and the multiple of etcd's write throughput that the service should reach with
/// them.
const TARGET: (usize, f64) = (256, 3.5);

/// More seats than a benchmark sells.
const CAPACITY: u32 = u32::MAX;
/// The number of concurrent calls that set up events.
const PREPARING: usize = 256;

/// Runs the comparisons, prints the results, and returns the tables.
pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) -> String {
    let writes = commands(arguments, run_dir, binary);
    writes + "\n" + &queries(arguments, binary)
}

fn commands(arguments: &Arguments, run_dir: &RunDir, binary: &Path) -> String {
    let zraft = Zraft::start(run_dir, binary);
    let about = "three nodes with default settings";
    let [ledger, seats] = [LEDGER, SEATS].map(|cluster| Hosted::create(&zraft, cluster, cluster, about));
    let kv = Kv(&zraft);
    let etcd = arguments.etcd(run_dir);
    let mut systems: Vec<&dyn System> = vec![&ledger, &seats, &kv];
    systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
    let scenario = |clients| {
        let target = (clients == TARGET.0).then(|| Target::new(etcd::NAME, TARGET.1));
        Scenario::shared(Kind::Writes, clients, target.into_iter().collect())
    };
    arguments.comparison(systems, &CONNECTIONS).run(&CLIENTS.map(scenario)).markdown()
}

/// Compares a node that runs queries on all CPUs with a node that runs them on one.
fn queries(arguments: &Arguments, binary: &Path) -> String {
    let run_dirs = [RunDir::new(), RunDir::new()];
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let start = |run_dir: &RunDir, threads: usize| {
        Zraft::start_nodes(run_dir, binary, 1, move |_, _| format!("guest_threads = {threads}"))
    };
    let (all, one) = (start(&run_dirs[0], cpus), start(&run_dirs[1], 1));
    let about = format!("one node with {cpus} threads for queries");
    let all = Hosted::create(&all, LEDGER, "all CPUs", &about);
    let one = Hosted::create(&one, LEDGER, "one CPU", "one node with one thread for queries");
    let scenario = Scenario::shared(Kind::Reads, ASKING, Vec::new());
    arguments.comparison(vec![&all, &one], &CONNECTIONS).run(&[scenario]).markdown()
}

/// A service on some nodes.
pub struct Hosted<'a> {
    zraft: &'a Zraft,
    cluster: &'static str,
    name: &'static str,
    about: String,
}

impl<'a> Hosted<'a> {
    pub fn create(zraft: &'a Zraft, cluster: &'static str, name: &'static str, about: &str) -> Self {
        create(zraft, cluster);
        Self { zraft, cluster, name, about: format!("{cluster}, {about}") }
    }

    /// Creates a cluster of another build of the ledger.
    pub fn ledger(zraft: &'a Zraft, cluster: &'static str, name: &'static str, about: &str, file: &str) -> Self {
        create_from(zraft, cluster, file);
        Self { zraft, cluster, name, about: format!("{cluster}, {about}") }
    }
}

/// Creates the cluster [`SEATS`], with events that have enough seats, or [`LEDGER`], with accounts.
pub fn create(zraft: &Zraft, cluster: &str) {
    create_from(zraft, cluster, if cluster == SEATS { SEATS } else { LEDGER_FILE });
}

/// Like [`create`], with any build of the ledger.
pub fn create_from(zraft: &Zraft, cluster: &str, component: &str) {
    let function = if cluster == SEATS { "set-capacity" } else { "book" };
    zraft.create(cluster, component);
    let prepare = || {
        runtime().block_on(async {
            let service = services(zraft, cluster, 1, 1).await?.remove(0);
            let mut preparing = JoinSet::new();
            for key in 0..KEYS {
                if preparing.len() == PREPARING {
                    preparing.join_next().await.expect("there are some").expect("it does not panic")?;
                }
                let service = service.clone();
                preparing.spawn(async move {
                    let arguments = json!([key_name(key), CAPACITY]);
                    service.call(function, &arguments, None).await.map_err(|error| error.to_string())
                });
            }
            preparing.join_all().await.into_iter().collect::<Result<Vec<_>, String>>()
        })
    };
    until_some("preparing the service", || prepare().inspect_err(|error| eprintln!("{error}")).ok());
}

/// Runs a load on a service that was [created](create). Also returns the CPU time of all nodes and this process.
pub fn drive_and_time(zraft: &Zraft, cluster: &'static str, plan: &Plan) -> (Measurement, Duration) {
    zraft.time(&Asked { zraft, cluster, connections: plan.clients.div_ceil(CLIENTS_A_CONNECTION) }, plan)
}

/// Creates service clients that share `connections` connections.
pub async fn services(zraft: &Zraft, cluster: &str, connections: usize, count: usize) -> Result<Vec<Service>, String> {
    let clients = connect(&zraft.credentials, connections)?;
    let session = |number: usize| {
        LightSession::with_options(clients[number % clients.len()].clone(), zraft.peers(cluster), patient())
    };
    let first = Service::new(session(0)).await.map_err(|error| error.to_string())?;
    let interface = first.interface();
    Ok((0..count).map(|number| Service::with_interface(session(number), Arc::clone(&interface))).collect())
}

impl System for Hosted<'_> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> String {
        self.about.clone()
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.zraft.nodes()
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Measurement {
        let asked = Asked { zraft: self.zraft, cluster: self.cluster, connections };
        load::run(&asked, plan, |_, _| {}).expect("the service can be driven")
    }
}

/// The load on a service that was [created](create).
pub struct Asked<'a> {
    pub zraft: &'a Zraft,
    pub cluster: &'static str,
    pub connections: usize,
}

impl load::Service for Asked<'_> {
    type Client = ServiceClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<ServiceClient>, String> {
        let Self { zraft, cluster, connections } = *self;
        let services = services(zraft, cluster, connections, count).await?;
        Ok(services.into_iter().map(|service| ServiceClient { service, cluster, held: None }).collect())
    }
}

pub struct ServiceClient {
    service: Service,
    cluster: &'static str,
    /// The ticket to confirm next.
    held: Option<Value>,
}

impl LoadClient for ServiceClient {
    async fn write(&mut self, key: u64, _value: &[u8]) -> Result<(), String> {
        let (function, arguments) = match self.held.take() {
            _ if self.cluster != SEATS => ("book", json!([key_name(key), 1])),
            Some(ticket) => ("confirm", json!([ticket["id"]])),
            None => ("hold", json!([key_name(key), 1])),
        };
        let called = self.service.call(function, &arguments, None).await.map_err(|error| error.to_string())?;
        // Only `hold` returns a record.
        self.held = Some(called.result).filter(Value::is_object);
        Ok(())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        let (function, arguments) =
            if self.cluster != SEATS { ("turnover", json!([QUERIED_ROWS])) } else { ("free", json!([key_name(key)])) };
        self.service.query(function, &arguments).await.map(drop).map_err(|error| error.to_string())
    }
}

/// The kv backend on the same nodes.
struct Kv<'a>(&'a Zraft);

impl System for Kv<'_> {
    fn name(&self) -> &'static str {
        "kv"
    }

    fn about(&self) -> String {
        "puts to the kv backend, on the nodes of the service".to_owned()
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.0.nodes()
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Measurement {
        self.0.measure(plan, connections)
    }
}

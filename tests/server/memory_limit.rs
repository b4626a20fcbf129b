//! Tests that one memory limit covers many clusters together, and that a node has one by default.

use std::time::Instant;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, JsonApi, ServiceApi, Zraft};
use zraft_test_support::accounts::{ACCOUNTS, Action, Command, Query, Reply, View};
use zraft_test_support::usage::Process;

use crate::full_memory::{Cgroup, PROGRAM_BYTES, REFUSAL};
use crate::harness::{MAX_WORK, Nodes, runtime, until, until_some};
use crate::upgrade::write_component;

const LIMIT_BYTES: usize = 512 << 20;
const LEDGER: &str = "tests/components/ledger.wasm";

/// How many clusters are created or written at a time.
const CONCURRENCY: usize = 5;

type Accounts = Cluster<JsonApi<Command, Query, Reply>>;

#[test]
fn the_limit_and_its_source_are_shown() {
    let mut nodes = Nodes::prepare(1);
    let address = nodes.address(0).to_string();
    let config = nodes.folder().join("node-0.toml").display().to_string();
    let mut show = |settings| {
        nodes.start_node_with(0, settings);
        let status: Value = serde_json::from_str(&nodes.run_ok(&["status", "--json", &address])).unwrap();
        let text = nodes.run_ok(&["status", &address]) + &nodes.run_ok(&["config", "check", &config]);
        nodes.kill(0);
        (status["memory_limit_bytes"].as_u64(), status["memory_limit_source"].clone(), text)
    };

    let (bytes, source, text) = show("");
    let source = source.as_str().unwrap();
    assert!(["cgroup", "machine"].contains(&source), "{source}");
    assert!(text.contains(&format!("memory_limit_bytes = {} # from the {source}", bytes.unwrap())), "{text}");

    let (bytes, source, text) = show("memory_limit_bytes = '1GiB'");
    assert_eq!((bytes, source), (Some(1 << 30), json!("setting")));
    assert!(text.contains("memory limit: 1.0 GiB, from the setting"), "{text}");

    let (bytes, source, text) = show("memory_limit_bytes = 0");
    assert_eq!((bytes, source), (None, Value::Null));
    assert!(text.contains("memory limit: none") && text.contains("memory_limit_bytes = 0 # no limit"), "{text}");
}

#[test]
#[ignore = "long: 200 backends fill 512 MiB"]
fn many_small_backends_grow_until_they_are_refused() {
    // A slow machine would otherwise find the backends idle between two writes, and make room by unloading them.
    let mut node = LimitedNode::start(10, "drop_idle_after_ms = 0");
    let file = write_component(&node.nodes, "accounts.wasm", ACCOUNTS);
    let names = node.create(200, &["--backend", &file]);

    let clusters = node.backends(&names);
    let stored = fill_backends(&node.runtime, &clusters);
    let refusal = node.nodes.run_err(1, &["create", &node.peer("late"), "--backend", &file]);
    assert!(refusal.contains("takes no new peer"), "{refusal}");
    check_backends(&node, &clusters, &stored);

    node.restart();
    let clusters = node.backends(&names);
    check_backends(&node, &clusters, &stored);

    node.nodes.run_ok(&["delete", "--yes", &node.peer(&names[0])]);
    for accounts in [stored[1] + ACCOUNTS_PER_STEP, stored[1] + 2 * ACCOUNTS_PER_STEP] {
        until("the backend grows", || node.runtime.block_on(clusters[1].write(&fill(accounts))).is_ok());
    }
    until("a peer is accepted", || {
        node.nodes.zraft(&["create", &node.peer("late"), "--backend", &file]).status.success()
    });
    node.check_peak();
}

#[test]
#[ignore = "long: 30 services write 720 MiB"]
fn many_services_grow_until_their_quota() {
    let mut node = LimitedNode::start(11, "");
    let names = node.create(30, &["--service", LEDGER, "--quota", &format!("{QUOTA_MIB}MiB")]);

    let zraft = node.connect();
    node.runtime.block_on(join_all(names.iter().map(|name| fill_service(&zraft, name))));
    check_services(&node, &names);

    node.restart();
    check_services(&node, &names);

    node.nodes.run_ok(&["delete", "--yes", &node.peer(&names[0])]);
    until("a write is accepted", || {
        node.nodes.zraft(&["call", &node.peer(&names[1]), "archive", "0", "1", "8"]).status.success()
    });
    node.check_peak();
}

/// A step adds 128 KiB, so that no backend becomes large before all of them have filled the node.
const ACCOUNTS_PER_STEP: u32 = 32;
const NOTE_BYTES: u32 = 4_000;

fn fill(accounts: u32) -> Command {
    Command::new(Action::Fill { accounts, note_bytes: NOTE_BYTES })
}

/// Grows the backends in turns until a write is refused. Returns how many accounts each has acknowledged.
fn fill_backends(runtime: &Runtime, clusters: &[Accounts]) -> Vec<u32> {
    let mut stored = vec![0; clusters.len()];
    for step in 1..=(LIMIT_BYTES / clusters.len()) as u32 / (ACCOUNTS_PER_STEP * NOTE_BYTES) {
        // A session would keep trying until its deadline, and then leave the outcome open.
        let (id, command) = (step.to_string(), fill(step * ACCOUNTS_PER_STEP));
        for first in (0..clusters.len()).step_by(CONCURRENCY) {
            let writes = clusters[first..].iter().take(CONCURRENCY).map(|cluster| cluster.write_once(&id, &command));
            let results = runtime.block_on(join_all(writes));
            for (number, result) in (first..).zip(&results) {
                match result {
                    Ok(_) => stored[number] += ACCOUNTS_PER_STEP,
                    Err(error) => assert!(error.to_string().contains(REFUSAL), "{error}"),
                }
            }

            if results.iter().any(Result::is_err) {
                let total_bytes = (stored.iter().sum::<u32>() * NOTE_BYTES) as usize;
                assert!(total_bytes > LIMIT_BYTES / 2, "only {total_bytes} bytes fit");
                return stored;
            }
        }
    }
    panic!("no write was refused");
}

fn check_backends(node: &LimitedNode, clusters: &[Accounts], stored: &[u32]) {
    let query = Query::new(View::Summary);
    for (cluster, accounts) in clusters.iter().zip(stored) {
        let reply = until_some("the backend answers", || {
            node.check_peak();
            node.runtime.block_on(cluster.read(&query)).ok()
        });
        assert!(matches!(reply, Reply::Summary(summary) if summary.accounts == *accounts), "{reply:?}");
    }
    node.check_peak();
}

const QUOTA_MIB: u64 = 24;
const DOCUMENTS_PER_MIB: u64 = 64;
const DOCUMENT_BYTES: u64 = 16 << 10;

/// Stores a mebibyte at a time. The keys count too, so the last one exceeds the quota.
async fn fill_service(zraft: &Zraft, name: &str) {
    let service = zraft.cluster::<ServiceApi>(name).await.unwrap();
    let deadline = Instant::now() + MAX_WORK;
    let mut stored_mib = 0;
    let refusal = loop {
        let arguments = (stored_mib * DOCUMENTS_PER_MIB, DOCUMENTS_PER_MIB, DOCUMENT_BYTES);
        match service.call::<()>("archive", arguments).await {
            Ok(()) => stored_mib += 1,
            // The node may refuse for a moment, while its services give way.
            Err(error) if error.to_string().contains(REFUSAL) && Instant::now() < deadline => {}
            Err(error) => break error.to_string(),
        }
    };
    assert!(refusal.contains("the state is full"), "{refusal}");
    assert_eq!(stored_mib, QUOTA_MIB - 1);
}

fn check_services(node: &LimitedNode, names: &[String]) {
    let zraft = node.connect();
    for name in names {
        let service = node.runtime.block_on(zraft.cluster::<ServiceApi>(name)).unwrap();
        for document in [0, (QUOTA_MIB - 1) * DOCUMENTS_PER_MIB - 1] {
            let is_stored = service.query::<bool>("is-archived", (document, DOCUMENT_BYTES));
            assert!(node.runtime.block_on(is_stored).unwrap(), "{name} lacks document {document}");
        }
    }
    node.check_peak();
}

/// A node in a cgroup of [`LIMIT_BYTES`], or with that setting where a test cannot create one.
struct LimitedNode {
    nodes: Nodes,
    /// It can be removed only after the node has ended.
    cgroup: Option<Cgroup>,
    runtime: Runtime,
}

impl LimitedNode {
    fn start(cgroup_number: usize, settings: &str) -> Self {
        let cgroup = Cgroup::create(cgroup_number, LIMIT_BYTES);
        let mut node = Self { nodes: Nodes::prepare(1), cgroup, runtime: runtime() };
        node.start_with(settings);
        node
    }

    /// Kills the node, and starts it with the default settings. All its peers then load and replay at once.
    fn restart(&mut self) {
        self.nodes.kill(0);
        self.start_with("");
    }

    fn start_with(&mut self, settings: &str) {
        match &self.cgroup {
            Some(cgroup) => cgroup.start_node(&mut self.nodes, 0, settings),
            None => self.nodes.start_node_with(0, &format!("memory_limit_bytes = {LIMIT_BYTES}\n{settings}")),
        }
    }

    /// Checks that the node has not been killed, or that a cgroup would not have killed it.
    fn check_peak(&self) {
        let peak_bytes = Process(self.nodes.process_id(0)).peak_memory_unless_ended().expect("the node runs");
        assert!(self.cgroup.is_some() || peak_bytes < LIMIT_BYTES as u64 + PROGRAM_BYTES, "it took {peak_bytes} bytes");
    }

    /// Creates clusters with the same flags, and returns their names.
    fn create(&self, count: usize, flags: &[&str]) -> Vec<String> {
        let names: Vec<_> = (0..count).map(|number| format!("c{number}")).collect();
        // The first one provides the compiled component.
        self.nodes.run_ok(&[&["create", self.peer(&names[0]).as_str()], flags].concat());
        for names in names[1..].chunks(CONCURRENCY) {
            std::thread::scope(|scope| {
                for name in names {
                    let mut command = self.nodes.command(&[&["create", self.peer(name).as_str()], flags].concat());
                    scope.spawn(move || {
                        let output = command.output().unwrap();
                        assert!(output.status.success(), "{output:?}");
                    });
                }
            });
        }
        names
    }

    fn peer(&self, name: &str) -> String {
        self.nodes.list(name, &[0])
    }

    fn connect(&self) -> Zraft {
        let credentials = Credentials::load(&TlsFiles::in_folder(&self.nodes.certs(), "admin")).unwrap();
        self.runtime.block_on(zraft::connect(self.nodes.address_list(), credentials)).unwrap().with_timeout(MAX_WORK)
    }

    fn backends(&self, names: &[String]) -> Vec<Accounts> {
        let zraft = self.connect();
        let find =
            |name: &String| until_some("the cluster is found", || self.runtime.block_on(zraft.cluster(name)).ok());
        names.iter().map(find).collect()
    }
}

//! Tests what users see when a service runs out of fuel. A leader's verdict decides that, but the answers are those of
//! 0.4.0, where each replica ran the call.

use std::collections::BTreeSet;
use std::fs;

use zraft::transport::{Credentials, TlsFiles};
use zraft::wasm::with_script;
use zraft::{Cluster, ErrorKind, ServiceApi};

use crate::api::Api;
use crate::archive::json;
use crate::harness::{MAX_WORK, Nodes, runtime, until, until_some};

/// More turns of the worker's loop than any fuel lasts.
const ENDLESS: u32 = u32::MAX;

const FUEL: [&str; 4] = ["--apply-fuel", "20000000", "--chunk-fuel", "20000000"];
const USED_UP: &str = "out of fuel: it used up its 20000000 units of fuel";

/// Saves the service of `worker.js`, gives the nodes its machine code, and returns its path.
pub fn worker(nodes: &Nodes, has_endless_migration: bool) -> String {
    let own = format!("{{ const HAS_ENDLESS_MIGRATION = {has_endless_migration};\n{} }}", include_str!("worker.js"));
    let edits = [("onSessionEnded((_,deleted)=>", "void((_,deleted)=>"), ("serve(service_exports);", own.as_str())];
    let script = edits.iter().fold(include_str!("../components/sampler.js").to_owned(), |script, (old, new)| {
        assert!(script.contains(old), "{old}");
        script.replace(old, new)
    });

    let component = with_script(include_bytes!("../../guests/dist/quickjs.wasm"), &script);
    nodes.provide_compiled(&component);
    let path = nodes.folder().join(format!("worker-{has_endless_migration}.wasm"));
    fs::write(&path, component).unwrap();
    path.display().to_string()
}

/// Opens the cluster `worker` as the admin.
pub async fn open_worker(nodes: &Nodes) -> Cluster<ServiceApi> {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    let zraft = zraft::connect(nodes.address_list(), credentials).await.unwrap();
    zraft.with_timeout(MAX_WORK).cluster("worker").await.unwrap()
}

/// Waits until all peers of a cluster leave the lack of fuel to their leader.
pub fn until_verdicts(nodes: &Nodes, name: &str) {
    until("the cluster has level 9", || {
        nodes.until_equal(name).iter().all(|status| status["feature_level"].as_u64() >= Some(9))
    });
}

#[test]
fn whatever_runs_out_of_fuel_fails_alone_and_says_why() {
    let api = Api::start(2, "");
    let nodes = &api.nodes;
    nodes.create("worker", &worker(nodes, false), &FUEL);
    until_verdicts(nodes, "worker");
    let peers = nodes.list("worker", &[0, 1]);

    runtime().block_on(async {
        let worker = open_worker(nodes).await;
        check_calls(&worker).await;
        check_end_of_session(&worker).await;
    });
    check_http(&api);
    check_timers(nodes, &peers);
    check_import(nodes, &peers);

    let refusal = nodes.run_err(1, &["upgrade", &peers, "--service", &worker(nodes, true)]);
    let parts = ["refuses its state: ", "in the migration endless: ", "out of fuel: ", "--chunk-fuel"];
    assert!(parts.iter().all(|part| refusal.contains(part)), "{refusal}");

    nodes.until_equal("worker");
    for number in 0..2 {
        let done = nodes.run_ok(&["query", &nodes.list("worker", &[number]), "done"]);
        assert_eq!(done, "4", "only the other timers have had an effect");
        assert!(!nodes.log(number).contains("quarantine"));
    }

    let failed = failed_functions(nodes, nodes.leader("worker"));
    let all = ["description.index-keys", "events.session-ended", "events.timer", "migration.migrate", "work"];
    assert_eq!(failed, BTreeSet::from(all.map(str::to_owned)));
}

#[test]
fn the_logs_show_a_lack_of_fuel_whichever_peer_is_asked() {
    let nodes = Nodes::start(2);
    nodes.create("worker", &worker(&nodes, false), &FUEL);
    until_verdicts(&nodes, "worker");

    nodes.run_err(1, &["call", &nodes.list("worker", &[0]), "work", &ENDLESS.to_string(), "--as", "alice"]);
    nodes.until_equal("worker");
    for number in 0..2 {
        assert_eq!(failed_functions(&nodes, number), BTreeSet::from(["work".to_owned()]), "at node {number}");
    }
}

async fn check_calls(worker: &Cluster<ServiceApi>) {
    let errors = [
        worker.call::<()>("work", (ENDLESS,)).await.unwrap_err(),
        worker.call_once::<()>("first", "work", (ENDLESS,)).await.unwrap_err(),
        worker.call_once::<()>("first", "work", (ENDLESS,)).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!((error.kind(), error.may_be_applied()), (ErrorKind::Crashed, false), "{error}");
        assert!(error.to_string().contains(USED_UP), "{error}");
    }

    let reused = worker.call_once::<()>("first", "work", (0,)).await.unwrap_err();
    assert_eq!(reused.kind(), ErrorKind::InvalidInput, "the failure has used up its request ID: {reused}");
}

async fn check_end_of_session(worker: &Cluster<ServiceApi>) {
    let visitor = worker.session(MAX_WORK).await.unwrap();
    visitor.call_ephemeral::<()>("visit", ()).await.unwrap();
    let mut visitors = worker.live::<u32>("visitors", ()).await.unwrap();
    assert_eq!(visitors.next().await.unwrap().unwrap(), 1);

    visitor.close().await.unwrap();
    assert_eq!(worker.query::<u32>("visitors", ()).await.unwrap(), 0);
    let next = tokio::time::timeout(MAX_WORK, visitors.next()).await.expect("the live query learns of it");
    assert_eq!(next.unwrap().unwrap(), 0);
}

fn check_http(api: &Api) {
    let authorization = format!("authorization: Bearer {}\r\n", api.token("alice"));
    for headers in ["", "idempotency-key: k\r\n", "idempotency-key: k\r\n"] {
        let answer =
            api.send_as(&authorization, "POST /v1/worker/call/work", headers, format!("[{ENDLESS}]").as_bytes());
        assert_eq!(answer.status, 500, "{}", answer.body);

        let problem = answer.json();
        assert_eq!(problem["type"], "urn:zraft:problem:function-failed");
        assert_eq!(problem["applied"], "no");
        assert_eq!(problem["detail"], "out of fuel: the function failed; operators find the details with `zraft logs`");
    }
}

fn check_timers(nodes: &Nodes, peers: &str) {
    nodes.run_ok(&["call", peers, "schedule", &format!("[0, 0, {ENDLESS}, 0, 0]")]);
    let left = until_some("only a failing timer is left", || {
        let timers: Vec<_> = nodes.run_ok(&["timers", "--json", peers]).lines().map(json).collect();
        matches!(&timers[..], [timer] if !timer["failure"].is_null()).then(|| timers[0].clone())
    });
    assert_eq!(left["name"], "job/0002");
    assert!(left["failure"]["reason"].as_str().unwrap().starts_with(USED_UP), "{left}");
    nodes.run_ok(&["timers", peers, "--drop", "job/0002"]);
}

fn check_import(nodes: &Nodes, peers: &str) {
    let file = nodes.folder().join("jobs.csv");
    fs::write(&file, format!("$key,turns\n1,1\n2,2\n3,{ENDLESS}\n4,4\n")).unwrap();

    let refusal = nodes.run_err(3, &["data", "import", peers, file.to_str().unwrap(), "--table", "jobs"]);
    let expected = "jobs.csv, line 4: out of fuel: the index jobs.turns cannot be computed: it used up its 20000000";
    assert!(refusal.contains(expected), "{refusal}");
    assert_eq!(nodes.run_ok(&["data", "export", peers, "--table", "jobs"]).lines().count(), 2);
}

/// The functions that have run out of fuel, as `zraft logs` shows them if it is given one peer.
fn failed_functions(nodes: &Nodes, number: usize) -> BTreeSet<String> {
    let logs = nodes.run_ok(&["logs", "--json", &nodes.list("worker", &[number])]);
    let failures = logs.lines().map(json).filter(|record| record["failure"] == "fuel");
    failures.map(|record| record["function"].as_str().unwrap().to_owned()).collect()
}

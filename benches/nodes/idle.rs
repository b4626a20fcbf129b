//! Measures the cost of unused clusters: CPU time, memory, a scrape of the metrics, and a restart of all nodes.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::sleep;
use zraft::client::{Client, NewCluster};
use zraft::types::{NodeAddr, RoleName};
use zraft_test_support::judge::judge;
use zraft_test_support::usage::Process;

use crate::harness::{MAX_WAIT, Nodes, runtime};
use crate::scrape;

const KV: &[u8] = include_bytes!("../../guests/dist/kv.wasm");

const NODES: usize = 3;
const CLUSTERS: usize = 1000;
/// The number of clusters to create concurrently. This is the most that a node allows.
const CREATED_AT_ONCE: usize = 16;
/// How long to wait after the last creation.
const SETTLING: Duration = Duration::from_secs(35);
/// How long to measure after that.
const MEASURED: Duration = Duration::from_secs(10);
/// How long a cluster is quiescent before its instances are dropped. This is less than `SETTLING`, so all are dropped.
const DROP_AFTER: Duration = Duration::from_secs(2);

const MOST_PERCENT: f64 = 10.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    (0..NODES).for_each(|number| start_node(&mut nodes, number));
    let begun = Instant::now();
    runtime().block_on(create(&nodes));
    println!("{CLUSTERS} clusters of {NODES} kv peers were created in {:.1} s", begun.elapsed().as_secs_f64());

    std::thread::sleep(SETTLING);
    let is_cheap = measure_usage(&nodes);
    let is_scraped = scrape::measure(nodes.address(0).as_str());
    measure_restart(&mut nodes);
    is_cheap && is_scraped
}

fn start_node(nodes: &mut Nodes, number: usize) {
    // HTTP uses the same port number as QUIC.
    let address = nodes.address(number);
    let drop_after_ms = DROP_AFTER.as_millis();
    let settings = format!("guest_threads = 2\ndrop_idle_after_ms = {drop_after_ms}\nhttp_addr = \"{address}\"");
    nodes.start_node_with(number, &settings);
}

/// Creates clusters, coordinated by each node in turn.
async fn create(nodes: &Nodes) {
    let client = nodes.client();
    let mut creating = JoinSet::new();
    for number in 0..CLUSTERS {
        if creating.len() >= CREATED_AT_ONCE {
            creating.join_next().await.unwrap().unwrap();
        }
        let mut peers = nodes.peers(&format!("idle-{number}"));
        peers.rotate_left(number % NODES);
        let client = client.clone();
        creating.spawn(async move {
            client.create(NewCluster::new(peers, Bytes::from_static(KV))).await.unwrap();
        });
    }
    creating.join_all().await;
}

fn measure_usage(nodes: &Nodes) -> bool {
    let processes = (0..NODES).map(|number| Process(nodes.process_id(number)));
    let time = || processes.clone().map(Process::time).sum::<Duration>();
    let before = time();
    std::thread::sleep(MEASURED);
    let percent = 100.0 * (time() - before).div_duration_f64(MEASURED);

    println!("the nodes have {} MiB together", processes.map(Process::memory).sum::<u64>() >> 20);
    judge("their CPU time: at most 10 % of one CPU", percent, " %", percent <= MOST_PERCENT)
}

fn measure_restart(nodes: &mut Nodes) {
    (0..NODES).for_each(|number| nodes.kill(number));
    let begun = Instant::now();
    (0..NODES).for_each(|number| start_node(nodes, number));
    runtime().block_on(until_led(nodes));
    println!("{:.1} s after all nodes were killed, each cluster had a leader", begun.elapsed().as_secs_f64());
}

async fn until_led(nodes: &Nodes) {
    let client = nodes.client();
    let deadline = Instant::now() + 10 * MAX_WAIT;
    loop {
        let mut led = 0;
        for number in 0..NODES {
            led += leaders_on(&client, nodes.address(number)).await;
        }
        if led >= CLUSTERS {
            return;
        }
        assert!(Instant::now() < deadline, "only {led} of {CLUSTERS} clusters have a leader");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Counts the peers on a node that are leaders and have applied their entire log.
async fn leaders_on(client: &Client, node: &NodeAddr) -> usize {
    let Ok(status) = client.status(node).await else { return 0 };
    status.peers.iter().filter(|peer| peer.role == RoleName::Leader && peer.applied == peer.last).count()
}

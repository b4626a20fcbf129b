//! Measures a cluster's write latency while other clusters on its nodes run hostile components.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use zraft::client::{LightSession, NewCluster};
use zraft::settings::Settings;
use zraft_test_support::judge::judge;

use crate::harness::{Nodes, runtime};
use crate::load::{self, Latencies, Puts};

const BROKEN: &[u8] = include_bytes!("../../tests/components/broken.wasm");

const NODES: usize = 3;
const KEYS: usize = 1000;
const VALUE_BYTES: usize = 64;
/// The writes per second to the measured cluster, and the duration of each case.
const RATE: u32 = 200;
const TURN: Duration = Duration::from_secs(8);

/// Maximum factor by which the p99 write latency may grow.
const MOST_OF_ALONE: f64 = 2.0;

/// Configurations of the hostile component. They select what it does on every tenth command, or on every query.
const COMMANDS: [&str; 8] =
    ["loops", "hungry", "traps", "short", "leaks", "floods", "snapshot-endless", "snapshot-traps"];
const QUERIES: [&str; 2] = ["query-loops", "query-traps"];

/// Runs the benchmark, prints the results, and returns whether the target is met.
pub fn measure(dir: &Path) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    let threads = std::thread::available_parallelism().unwrap();
    (0..NODES).for_each(|number| nodes.start_node_with(number, &format!("guest_threads = {threads}")));
    nodes.create("kv", "kv", &[]);
    println!(
        "{NODES} nodes, puts of {VALUE_BYTES} bytes, {RATE} a second, {} s each; the others have the default budgets\n",
        TURN.as_secs()
    );
    runtime().block_on(async {
        let puts = Puts::new(load::kv(&nodes, "kv"), KEYS, VALUE_BYTES);
        // The first writes wait for the first election.
        puts.at_rate(RATE, tokio::time::sleep(TURN / 4)).await;
        println!("{:<18}| alone: p50  p99  worst, ms | beside: p50  p99  worst, ms | p99 beside/alone", "the other");
        let mut worst = 0.0f64;
        for config in COMMANDS.into_iter().chain(QUERIES) {
            // Measure the baseline right before each case, while the machine's speed is about the same.
            let alone = puts.at_rate(RATE, tokio::time::sleep(TURN)).await;
            let beside = beside(&nodes, &puts, config).await;
            let ratio = beside.percentile(99) / alone.percentile(99);
            println!("{config:<18}| {} | {} | {ratio:>16.2}", figures(&alone), figures(&beside));
            worst = worst.max(ratio);
        }
        println!();
        judge("p99 beside the worst component / alone: at most 2", worst, "", worst <= MOST_OF_ALONE)
    })
}

/// Measures writes while another cluster is kept busy with a hostile component.
async fn beside(nodes: &Nodes, puts: &Puts, config: &'static str) -> Latencies {
    let component = Bytes::from_static(BROKEN);
    // Take snapshots early, because some of the components misbehave during them.
    let settings = Settings { max_log_count: 100, ..Settings::default() };
    let new = NewCluster { config: config.into(), settings, ..NewCluster::new(nodes.peers(config), component) };
    nodes.client().create(new).await.unwrap();
    let session = LightSession::with_options(nodes.client(), nodes.peers(config), load::patient());
    let attack = async {
        loop {
            // Most of these requests fail, as intended.
            let _ = if QUERIES.contains(&config) {
                session.query("x").await.map(drop)
            } else {
                session.write("x").await.map(drop)
            };
        }
    };
    let writing = puts.at_rate(RATE, tokio::time::sleep(TURN));
    tokio::select! { latencies = writing => latencies, () = attack => unreachable!("it never ends") }
}

fn figures(latencies: &Latencies) -> String {
    let [half, most, all] = [50, 99, 100].map(|percent| latencies.percentile(percent));
    format!("{half:>10.2} {most:>6.2} {all:>8.2}")
}

//! Write latency of a cluster while its leader answers one long query after the other.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;
use tokio::task::JoinSet;
use zraft::client::{LightSession, Service};

use crate::harness::{Nodes, runtime};
use crate::judge::{judge, median};
use crate::load::{at_rate, patient};
use crate::service_state::LEDGER;

const HOSTILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/hostile.wasm");

const NODES: usize = 3;
/// Writes per second.
const RATE: u32 = 200;
const TURN: Duration = Duration::from_secs(4);
const TURNS: usize = 3;
/// The rows that a query of the service reads, and the clients that write them first.
const ROWS: usize = 100_000;
const WRITERS: usize = 250;

const MOST_OF_ALONE: f64 = 2.0;

/// Measures, prints, and returns whether the targets hold.
pub fn measure(folder: &Path) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(folder);
    let threads = std::thread::available_parallelism().unwrap();
    (0..NODES).for_each(|number| nodes.start_node_with(number, &format!("guest_threads = {threads}")));
    nodes.create("backend", HOSTILE, &[]);
    nodes.create("service", LEDGER, &[]);
    runtime().block_on(async {
        // This query runs until it has no more fuel.
        let holds = compare(&nodes, "backend", "x".into(), "loop".into()).await;
        let ledger = Service::new(at_leader(&nodes, "service")).await.unwrap();
        let book = async |ledger: Service| {
            for _ in 0..ROWS / WRITERS {
                ledger.call("book", &json!(["a", 1]), None).await.unwrap();
            }
        };
        (0..WRITERS).map(|_| book(ledger.clone())).collect::<JoinSet<_>>().join_all().await;
        let call = |function, arguments| ledger.prepare(function, &arguments).unwrap().data;
        compare(&nodes, "service", call("book", json!(["a", 1])), call("turnover", json!([ROWS]))).await && holds
    })
}

fn at_leader(nodes: &Nodes, name: &str) -> LightSession {
    LightSession::with_options(nodes.client(), vec![nodes.peers(name).swap_remove(nodes.leader(name))], patient())
}

async fn compare(nodes: &Nodes, name: &str, command: Bytes, query: Bytes) -> bool {
    let (writer, reader) = (std::rc::Rc::new(at_leader(nodes, name)), at_leader(nodes, name));
    let write = async move || drop(writer.write(command.clone()).await.unwrap());
    write().await;
    let mut ratios = Vec::new();
    for _ in 0..TURNS {
        let alone = at_rate(RATE, write.clone(), tokio::time::sleep(TURN)).await;
        let (begun, mut count) = (Instant::now(), 0);
        let asking = async {
            while begun.elapsed() < TURN {
                let _ = reader.query(query.clone()).await;
                count += 1;
            }
        };
        let beside = at_rate(RATE, write.clone(), asking).await;
        println!(
            "{name} alone:  {alone}\n{name} beside: {beside}; queries of {} ms",
            begun.elapsed().as_millis() / count
        );
        ratios.push(beside.percentile(99) / alone.percentile(99));
    }
    let ratio = median(ratios);
    judge(&format!("p99 of a {name} beside long queries / alone: at most 2"), ratio, "", ratio <= MOST_OF_ALONE)
}

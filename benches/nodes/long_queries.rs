//! Measures the latency of a cluster's writes and short queries while its leader answers one long query after another.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;
use tokio::task::JoinSet;
use zraft::client::{LightSession, Service, Session};
use zraft_test_support::judge::{judge, median};

use crate::harness::{MAX_WAIT, Nodes, runtime};
use crate::load::{Latencies, at_rate, patient, start_with_defaults};
use crate::service_state::LEDGER;

const HOSTILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/hostile.wasm");

const NODES: usize = 3;
/// The rate of writes, and also of short queries, per second.
const RATE: u32 = 200;
const TURN: Duration = Duration::from_secs(4);
const TURNS: usize = 5;
/// The number of rows that a query of the service reads, and the number of clients that write them first.
const ROWS: usize = 100_000;
const WRITERS: usize = 250;

const KINDS: [&str; 2] = ["writes", "queries"];
const MOST_OF_ALONE: f64 = 2.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    (0..NODES).for_each(|number| start_with_defaults(&mut nodes, number));
    nodes.create("backend", HOSTILE, &[]);
    nodes.create("service", LEDGER, &[]);
    runtime().block_on(async {
        // This query runs until it is out of fuel.
        let (light, short) = (at_leader(&nodes, "backend"), Short::of(&nodes, "backend", "x".into(), "x".into()));
        let mut holds = short.compare("a backend", async || drop(light.query("loop").await)).await;
        let (session, _) =
            Session::connect_with(nodes.client(), nodes.peers("backend"), MAX_WAIT, patient()).await.unwrap();
        holds &= short.compare("a backend, in a session", async || drop(session.query("loop").await)).await;

        let ledger = Service::new(at_leader(&nodes, "service")).await.unwrap();
        let book = async |ledger: Service| {
            for _ in 0..ROWS / WRITERS {
                ledger.call("book", &json!(["a", 1]), None).await.unwrap();
            }
        };
        (0..WRITERS).map(|_| book(ledger.clone())).collect::<JoinSet<_>>().join_all().await;
        let call = |function, arguments| ledger.prepare(function, &arguments).unwrap().data;
        let short = Short::of(&nodes, "service", call("book", json!(["a", 1])), call("turnover", json!([1])));
        let (light, long) = (at_leader(&nodes, "service"), call("turnover", json!([ROWS])));
        short.compare("a service", async || drop(light.query(long.clone()).await)).await && holds
    })
}

fn at_leader(nodes: &Nodes, name: &str) -> LightSession {
    LightSession::with_options(nodes.client(), vec![nodes.peers(name).swap_remove(nodes.leader(name))], patient())
}

/// The short requests of other clients.
struct Short {
    session: Rc<LightSession>,
    command: Bytes,
    query: Bytes,
}

impl Short {
    fn of(nodes: &Nodes, name: &str, command: Bytes, query: Bytes) -> Self {
        Self { session: Rc::new(at_leader(nodes, name)), command, query }
    }

    /// Measures the latencies of writes and queries for one round.
    async fn measure(&self) -> [Latencies; 2] {
        let (session, command) = (Rc::clone(&self.session), self.command.clone());
        let write = async move || drop(session.write(command.clone()).await.unwrap());
        let (session, query) = (Rc::clone(&self.session), self.query.clone());
        let read = async move || drop(session.query(query.clone()).await.unwrap());
        let turn = || tokio::time::sleep(TURN);
        tokio::join!(at_rate(RATE, write, turn()), at_rate(RATE, read, turn())).into()
    }

    async fn compare(&self, name: &str, ask_long: impl AsyncFn()) -> bool {
        self.session.write(self.command.clone()).await.unwrap();
        let mut ratios = [Vec::new(), Vec::new()];
        for _ in 0..TURNS {
            let alone = self.measure().await;
            let (begun, mut count) = (Instant::now(), 0);
            let asking = async {
                while begun.elapsed() < TURN {
                    ask_long().await;
                    count += 1;
                }
            };
            let (beside, ()) = tokio::join!(self.measure(), asking);
            println!("{name}, long queries of {} ms", begun.elapsed().as_millis() / count);
            for (kind, (alone, beside)) in alone.iter().zip(&beside).enumerate() {
                println!("  {0:<7} alone:  {alone}\n  {0:<7} beside: {beside}", KINDS[kind]);
                ratios[kind].push(beside.percentile(99) / alone.percentile(99));
            }
        }
        let mut holds = true;
        for (kind, ratio) in KINDS.into_iter().zip(ratios.map(median)) {
            let target = format!("{name}: p99 of {kind} beside long queries / alone: at most 2");
            holds &= judge(&target, ratio, "", ratio <= MOST_OF_ALONE);
        }
        holds
    }
}

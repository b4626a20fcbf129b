//! Measures what a description costs: `ledger` with one and without, on the same nodes, in alternating rounds.

use std::path::Path;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use zraft::client::{LightSession, Service};
use zraft_test_support::judge::{judge, median};
use zraft_test_support::usage::Process;

use crate::harness::{Nodes, runtime};
use crate::load::{patient, start_with_defaults};
use crate::service_state::LEDGER;

const DESCRIBED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/ledger-described.wasm");

const CLIENTS: u64 = 256;
const ACCOUNTS: u64 = 10_000;
const ROUNDS: usize = 21;
const ROUND: Duration = Duration::from_secs(2);

const MAX_RATIO: f64 = 1.05;

/// What a call has taken in one round, in seconds.
struct Cost {
    elapsed: f64,
    cpu: f64,
}

/// Runs the benchmark, prints the results, and returns whether the target is met.
pub fn measure(dir: &Path) -> bool {
    let mut nodes = Nodes::prepare(3);
    nodes.keep_data_in(dir);
    (0..3).for_each(|number| start_with_defaults(&mut nodes, number));
    for (name, component) in [("plain", LEDGER), ("described", DESCRIBED)] {
        nodes.create(name, component, &["--quota", "10000000000"]);
        let first = nodes.peers(name)[0].to_string();
        nodes.run_ok(&["transfer", &first, "--to", &first]);
    }
    let (elapsed, cpu): (Vec<_>, Vec<_>) = runtime().block_on(async {
        let mut ratios = Vec::new();
        for number in 0..=ROUNDS {
            // Whichever goes second inherits the other's checkpoints.
            let (plain, described) = if number % 2 == 0 {
                (round(&nodes, "plain").await, round(&nodes, "described").await)
            } else {
                let described = round(&nodes, "described").await;
                (round(&nodes, "plain").await, described)
            };
            println!("{:.0} calls/s without, {:.0} with", 1.0 / plain.elapsed, 1.0 / described.elapsed);
            ratios.push((described.elapsed / plain.elapsed, described.cpu / plain.cpu));
        }
        // The first round warms up.
        ratios.into_iter().skip(1).unzip()
    });
    println!("CPU time of the nodes per call, with a description versus without: {:.3}", median(cpu));
    let ratio = median(elapsed);
    judge("time per call, with a description versus without: at most 1.05", ratio, "", ratio <= MAX_RATIO)
}

async fn round(nodes: &Nodes, name: &str) -> Cost {
    let ledger = Service::new(LightSession::with_options(nodes.client(), nodes.peers(name), patient())).await.unwrap();
    let cpu = || (0..3).map(|number| Process(nodes.process_id(number)).time()).sum::<Duration>();
    let (cpu_before, begun) = (cpu(), Instant::now());
    let book = |ledger: Service, client: u64| async move {
        let mut calls = 0_u32;
        while begun.elapsed() < ROUND {
            let account = format!("account {}", (client + u64::from(calls) * CLIENTS) % ACCOUNTS);
            ledger.call_as::<i64>("book", (account, 1)).await.unwrap();
            calls += 1;
        }
        calls
    };
    let clients: JoinSet<_> = (0..CLIENTS).map(|client| book(ledger.clone(), client)).collect();
    let calls = f64::from(clients.join_all().await.into_iter().sum::<u32>());
    Cost { elapsed: begun.elapsed().as_secs_f64() / calls, cpu: (cpu() - cpu_before).as_secs_f64() / calls }
}

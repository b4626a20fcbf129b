//! Runs three nodes for an hour under an application that changes all the time, and checks that nothing leaks.
//!
//! `SOAK_SECONDS` sets another length. A shorter run has fewer rounds, so it shows only larger leaks.

mod application;
mod samples;
mod trend;

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use zraft_test_support::usage::Process;

use self::application::Application;
use self::samples::{Samples, print_header};
use crate::harness::{Nodes, runtime};

const NODES: usize = 3;
const DEFAULT_SECONDS: u32 = 3_600;

/// An hour has 200 rounds, with one upgrade each.
const SECONDS_PER_ROUND: u32 = 18;

/// Fewer rounds would not fill the nodes' bounded caches in the first half.
const MIN_ROUNDS: u32 = 16;

#[test]
#[ignore = "long: an hour, in a step of its own"]
fn nodes_hold_no_more_while_sessions_clusters_and_builds_come_and_go() {
    let seconds = std::env::var("SOAK_SECONDS").map_or(DEFAULT_SECONDS, |it| it.parse().expect("SOAK_SECONDS"));
    let rounds = (seconds / SECONDS_PER_ROUND).max(MIN_ROUNDS);
    let period = Duration::from_secs(seconds.into()) / rounds;

    let mut nodes = Nodes::prepare(NODES);
    for node in 0..NODES {
        let address = nodes.address(node).to_string();
        nodes.start_node_with(node, &format!("http_addr = \"{address}\"\nelection_timeout_ms = 1000"));
    }

    let mut samples: [Samples; NODES] = Default::default();
    runtime().block_on(Box::pin(async {
        let mut application = Application::deploy(&nodes).await;
        let (began_at, cpu_before) = (Instant::now(), cpu_time(&nodes));
        print_header();
        for round in 0..rounds {
            application.run_round(round).await;
            // This only paces the load. A slow machine runs all rounds too, and takes longer.
            sleep_until(began_at + period * (round + 1)).await;
            for (node, samples) in samples.iter_mut().enumerate() {
                samples.take(&nodes, node);
            }
        }

        let cpus = (cpu_time(&nodes) - cpu_before).div_duration_f64(began_at.elapsed());
        println!("{rounds} rounds took {} s, on {cpus:.2} CPUs", began_at.elapsed().as_secs());
        application.check_state().await;
    }));
    nodes.until_equal(application::NAME);

    print_header();
    let leaks: Vec<_> = samples.iter().enumerate().flat_map(|(node, samples)| samples.leaks(node)).collect();
    assert!(leaks.is_empty(), "{leaks:#?}");
}

/// The CPU time of the nodes and their clients.
fn cpu_time(nodes: &Nodes) -> Duration {
    let processes = (0..NODES).map(|node| nodes.process_id(node)).chain([std::process::id()]);
    processes.map(|id| Process(id).time()).sum()
}

//! Upgrades a cluster of three nodes from language to language, while clients write rows and set timers.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;

use serde_json::json;
use zraft::client::{LightSession, Service, SessionOptions};

use crate::harness::{MAX_WORK, Nodes, runtime, until};
use crate::languages::Language;

/// The least number of orders for each build, and the pause between two orders. The audit reads all of them in one query.
const ORDERS_PER_BUILD: u32 = 20;
const PACE_MS: u64 = 100;

/// Timers fall due within this time, so that one build sets them and the next runs them.
const MAX_DELAY_MS: u32 = 4_000;

fn upgrade_through(languages: &[Language]) {
    let nodes = Nodes::start(3);
    let file_of = |language: Language| {
        let file = nodes.folder().join(format!("{language:?}.wasm"));
        std::fs::write(&file, language.component("sampler")).unwrap();
        nodes.provide_compiled(&language.component("sampler"));
        file.to_str().unwrap().to_owned()
    };
    let files: Vec<_> = languages.iter().copied().map(file_of).collect();
    nodes.create("sampler", &files[0], &["--query-fuel", "10000000000"]);
    let peer = nodes.peers("sampler")[0].to_string();
    let (placed, is_done) = (AtomicU32::new(0), AtomicBool::new(false));
    let place_orders = async {
        let options = SessionOptions { request_timeout: MAX_WORK, ..SessionOptions::default() };
        let session = LightSession::with_options(nodes.client(), nodes.peers("sampler"), options);
        let service = Service::new(session).await.unwrap();
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(PACE_MS));
        while !is_done.load(Ordering::Relaxed) {
            pace.tick().await;
            let id = placed.load(Ordering::Relaxed);
            service.call("place", &json!([id, id * 37 % MAX_DELAY_MS]), None).await.unwrap();
            placed.store(id + 1, Ordering::Relaxed);
        }
    };
    let audit = || nodes.run_ok(&["query", &peer, "audit", "--timeout-ms", &MAX_WORK.as_millis().to_string()]);
    thread::scope(|scope| {
        let upgrading = scope.spawn(|| {
            for (step, file) in files.iter().enumerate() {
                let plan = nodes.run_ok(&["upgrade", &peer, "--service", file]);
                assert!(step == 0 || plan.lines().count() == 1, "the descriptions differ: {plan}");
                let enough = placed.load(Ordering::Relaxed) + ORDERS_PER_BUILD;
                until("the build has taken orders", || placed.load(Ordering::Relaxed) >= enough);
                audit();
            }
        });
        let stop = scope.spawn(|| {
            let result = upgrading.join();
            is_done.store(true, Ordering::Relaxed);
            result
        });
        runtime().block_on(place_orders);
        stop.join().unwrap().unwrap();
    });
    let placed = placed.into_inner();
    let settled = json!([format!("orders={placed}"), format!("settled={placed}")]).to_string();
    until("each order is settled, once", || audit() == settled);
    nodes.until_equal("sampler");
}

#[test]
fn a_cluster_moves_between_rust_and_typescript_under_load() {
    upgrade_through(&[Language::Rust, Language::TypeScript, Language::Rust]);
}

#[test]
#[ignore = "needs ZRAFT_PYTHON_SERVICES"]
fn a_cluster_moves_through_typescript_and_python_under_load() {
    upgrade_through(&[Language::Rust, Language::TypeScript, Language::Python, Language::TypeScript, Language::Rust]);
}

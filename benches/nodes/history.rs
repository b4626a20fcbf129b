//! Measures `zraft bisect` and `zraft replay --with` on an archive.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use serde_json::Value;
use tokio::task::JoinSet;
use zraft::client::{Kv, LightSession, Service};
use zraft_test_support::judge::judge;

use crate::harness::{Nodes, runtime};
use crate::load::patient;

pub const ENTRIES: u64 = 200_000;

const LEDGER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/ledger-described.wasm");
const CLIENTS: u64 = 256;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 128;

const MAX_BISECT_SECONDS: f64 = 120.0;
const BUILDS_DIFFER: i32 = 6;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, entries: u64) -> bool {
    let before_wrong = entries * 7 / 10;
    let (nodes, target) = start(dir);
    let held = [("kv", "kv"), ("ledger", LEDGER)].map(|(name, component)| {
        nodes.create(name, component, &[]);
        let (peer, source) = (nodes.peers(name)[0].to_string(), [target.as_str(), "--peer", name]);
        nodes.run_ok(&["archive", "on", &peer]);
        let mut writing = write(&nodes, name, component, before_wrong);
        let wrong = (component == LEDGER).then(|| timed(&nodes, &["call", &peer, "book", "victim", "1"]).0);
        let wrong = wrong.map(|printed| printed[0]["index"].as_u64().unwrap());
        // The new build words the error of this call differently.
        wrong.inspect(|_| drop(nodes.zraft(&["call", &peer, "book", "victim", &i64::MAX.to_string()])));
        writing += write(&nodes, name, component, entries - before_wrong);
        nodes.run_ok(&["archive", "status", "--wait", &peer]);
        println!("{}", nodes.run_ok(&["archive", "list", &target]));

        let (_, restoring) = timed(&nodes, &[&["replay", "--at", "latest"], &source[..]].concat());
        let build = if wrong.is_some() { reworded(dir) } else { component.to_owned() };
        let (mut differences, comparing) = timed(&nodes, &[&["replay", "--with", &build], &source[..]].concat());
        assert!(differences.pop().unwrap()["summary"]["calls"].as_u64() >= Some(entries));
        let found: Vec<_> = differences.iter().map(|it| it["index"].as_u64().unwrap()).collect();
        assert_eq!(found, Vec::from_iter(wrong.map(|index| index + 1)));
        println!(
            "{name}: {entries} entries written in {writing:.1} s, last state reached in {restoring:.1} s, compared in {comparing:.1} s"
        );
        let ratio = comparing / writing;
        let is_compared = judge(&format!("{name}: time to compare versus to write: below 1"), ratio, "", ratio < 1.0);
        let is_found = wrong.is_none_or(|wrong| {
            let (found, seconds) =
                timed(&nodes, &[&["bisect"], &source[..], &["--query", "balance", "victim"]].concat());
            assert_eq!(found[0]["index"], wrong);
            judge("time of a bisection: at most 120", seconds, " s", seconds <= MAX_BISECT_SECONDS)
        });
        nodes.run_ok(&["delete", &peer, "--yes"]);
        is_compared && is_found
    });
    held == [true; 2]
}

/// The writes of a load.
#[derive(Clone)]
enum Writes {
    /// Puts of values that cannot be compressed.
    Kv(Arc<Kv>),
    Ledger(Service),
}

impl Writes {
    async fn to(nodes: &Nodes, name: &str, component: &str) -> Self {
        let session = LightSession::with_options(nodes.client(), nodes.peers(name), patient());
        if component == LEDGER {
            Self::Ledger(Service::new(session).await.unwrap())
        } else {
            Self::Kv(Kv::new(session).into())
        }
    }

    async fn write(&self, number: u64) {
        let key = format!("account {}", number % KEYS);
        match self {
            Self::Kv(kv) => {
                let word = |at: u64| twox_hash::XxHash3_64::oneshot_with_seed(number, &at.to_le_bytes()).to_le_bytes();
                kv.put(key, (0..).flat_map(word).take(VALUE_BYTES).collect::<Vec<_>>()).await.unwrap();
            }
            Self::Ledger(ledger) => _ = ledger.call_as::<i64>("book", (key, 1)).await.unwrap(),
        }
    }
}

/// Starts three nodes with a target, and returns its path too.
fn start(dir: &Path) -> (Nodes, String) {
    let (mut nodes, target) = (Nodes::prepare(3), dir.join("vault").display().to_string());
    nodes.keep_data_in(dir);
    std::fs::create_dir(&target).unwrap();
    let threads = std::thread::available_parallelism().unwrap();
    let settings = format!("guest_threads = {threads}\narchive_targets.vault = \"{target}\"");
    (0..3).for_each(|number| nodes.start_node_with(number, &settings));
    (nodes, target)
}

/// Writes as fast as possible, and returns the seconds that it took.
fn write(nodes: &Nodes, name: &str, component: &str, count: u64) -> f64 {
    runtime().block_on(async {
        let (writes, begun) = (Writes::to(nodes, name, component).await, Instant::now());
        let client = |writes: Writes, first: u64| async move {
            for number in (first..count).step_by(CLIENTS as usize) {
                writes.write(number).await;
            }
        };
        (0..CLIENTS).map(|first| client(writes.clone(), first)).collect::<JoinSet<_>>().join_all().await;
        begun.elapsed().as_secs_f64()
    })
}

/// Saves a build of `ledger` with another text for its error, and returns its path.
fn reworded(dir: &Path) -> String {
    let (mut bytes, path, text) =
        (std::fs::read(LEDGER).unwrap(), dir.join("reworded.wasm"), b"the balance is too large");
    let at = bytes.windows(text.len()).position(|window| window == text).unwrap();
    bytes[at] = b'T';
    std::fs::write(&path, bytes).unwrap();
    path.display().to_string()
}

/// Runs a command, and returns the lines of JSON that it has printed, and the seconds that it took.
fn timed(nodes: &Nodes, words: &[&str]) -> (Vec<Value>, f64) {
    let begun = Instant::now();
    let output = nodes.zraft(&[&["--json"], words].concat());
    assert!(matches!(output.status.code(), Some(0 | BUILDS_DIFFER)), "{output:?}");
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    (lines.map(Result::unwrap).collect(), begun.elapsed().as_secs_f64())
}

//! Measures how long the end of a session with much data holds up other writes.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use zraft::{JsonApi, Zraft};
use zraft_test_support::judge::judge;

use crate::harness::{MAX_WAIT, Nodes, runtime};
use crate::load::at_rate;
use crate::load::start_with_defaults;

const ROSTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/roster.wasm");
const NAMES_PER_WRITE: u32 = 5_000;
const WRITES_PER_SECOND: u32 = 100;
/// Followers apply the end after the leader, which can delay the next writes too.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path) -> bool {
    let mut nodes = Nodes::prepare(3);
    nodes.keep_data_in(dir);
    (0..3).for_each(|number| start_with_defaults(&mut nodes, number));

    let mut holds = true;
    for (variant, names, what) in [("right", 500_000, "keys"), ("events", 50_000, "keys and events")] {
        nodes.create(variant, ROSTER, &["--config", variant]);
        let seconds = runtime().block_on(longest_write(&nodes, variant, names));
        let target = format!("longest write beside an end with {names} {what}: at most 1 s");
        holds &= judge(&target, seconds, " s", seconds <= 1.0);
    }
    holds
}

async fn longest_write(nodes: &Nodes, name: &str, names: u32) -> f64 {
    let zraft = Zraft::new(nodes.client(), nodes.address_list().parse().unwrap()).with_timeout(MAX_WAIT);
    let roster = zraft.cluster::<JsonApi<Value, Value, u64>>(name).await.unwrap();
    let session = roster.session(MAX_WAIT).await.unwrap();
    for write in 0..names / NAMES_PER_WRITE {
        session.write_ephemeral(&json!({ "add": [format!("workers/group {write}/"), NAMES_PER_WRITE] })).await.unwrap();
    }

    let write = async move || _ = roster.write(&json!({ "add": ["other", 1] })).await.unwrap();
    let end = async {
        session.close().await.unwrap();
        tokio::time::sleep(AFTERMATH).await;
    };
    at_rate(WRITES_PER_SECOND, write, end).await.percentile(100) / 1e3
}

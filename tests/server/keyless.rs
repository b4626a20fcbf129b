//! Tests triggers and timers of a backend that reports no keys.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};
use tokio::time::timeout;
use zraft::{Cluster, ErrorKind, JsonApi, Updates, Zraft};

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime};

pub const ROSTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/roster.wasm");
pub const FIXED_ROSTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/roster-2.wasm");

pub type Roster = JsonApi<Value, Value, u64>;

pub async fn open(nodes: &Nodes) -> Cluster<Roster> {
    let zraft = Zraft::new(nodes.client(), nodes.address_list().parse().unwrap());
    zraft.with_timeout(MAX_WORK).cluster("roster").await.unwrap()
}

pub fn add(prefix: &str, count: u32) -> Value {
    json!({ "add": [prefix, count] })
}

async fn next(updates: &mut Updates<u64>) -> Result<u64, ErrorKind> {
    let item = timeout(MAX_WAIT, updates.next()).await.expect("the follower is told");
    item.expect("the stream continues").map_err(|error| error.kind())
}

/// Skips the answers before this one.
pub async fn until_told(updates: &mut Updates<u64>, expected: u64) {
    while next(updates).await != Ok(expected) {}
}

#[test]
fn a_query_is_followed_through_refusals_a_failover_and_an_upgrade() {
    let mut nodes = Nodes::start(3);
    nodes.create("roster", ROSTER, &[]);
    runtime().block_on(async {
        let roster = open(&nodes).await;
        let (mut counts, mut owners) = (roster.follow(&json!("count")), roster.follow(&json!({ "owner": "b0" })));
        assert_eq!([next(&mut counts).await, next(&mut owners).await], [Ok(0), Err(ErrorKind::Refused)]);

        roster.write(&add("a", 1)).await.unwrap();
        assert_eq!(next(&mut counts).await, Ok(1));

        // The same refusal is not repeated.
        nodes.kill(nodes.leader("roster"));
        let written = async { roster.write(&add("b", 1)).await.unwrap() };
        assert_eq!(tokio::join!(next(&mut owners), next(&mut counts), written), (Ok(0), Ok(2), 2));

        let fixed = std::fs::read(FIXED_ROSTER).unwrap();
        roster.admin().upgrade(fixed.into(), None, MAX_WORK).await.unwrap();
        roster.write(&json!({ "remove": "b0" })).await.unwrap();
        assert_eq!([next(&mut counts).await, next(&mut owners).await], [Ok(1), Err(ErrorKind::Refused)]);
    });
}

/// Each delay of a timer without progress would take longer than this test may wait.
#[test]
fn timers_work_in_portions() {
    let nodes = Nodes::start(1);
    nodes.create("roster", ROSTER, &[]);
    runtime().block_on(async {
        let roster = open(&nodes).await;
        roster.write(&add("a", 1_000)).await.unwrap();
        let mut counts = roster.follow(&json!("count"));
        assert_eq!(next(&mut counts).await, Ok(1_000));

        roster.write(&json!({ "clear": 0 })).await.unwrap();
        until_told(&mut counts, 0).await;
    });
}

#[test]
fn the_command_line_follows_a_backend() {
    let nodes = Nodes::start(1);
    nodes.create("roster", ROSTER, &[]);
    let peer = nodes.list("roster", &[0]);
    assert!(nodes.run_err(1, &["query", &peer, "--live", "nonsense"]).contains("malformed query"));

    let mut command = nodes.command(&["query", &peer, "--live", r#"{"owner":"a0"}"#]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut refusals = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut answers = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(refusals.next().unwrap().unwrap(), "refused: no such name");

    nodes.run_ok(&["write", &peer, &add("a", 1).to_string()]);
    assert_eq!(answers.next().unwrap().unwrap(), "0");
    nodes.run_ok(&["write", &peer, r#"{"remove":"a0"}"#]);
    assert_eq!(refusals.next().unwrap().unwrap(), "refused: no such name");

    drop(answers);
    nodes.run_ok(&["write", &peer, &add("a", 1).to_string()]);
    assert!(child.wait().unwrap().success(), "it ends when its reader has gone");
}

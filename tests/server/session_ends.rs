//! Tests that the end of a session removes all its data, and what happens if the backend fails to.

use std::time::Duration;

use serde_json::json;
use zraft::client::{Session, SessionFailure};
use zraft::{Cluster, ErrorKind, Start};

use crate::harness::{MAX_WAIT, Nodes, runtime, until};
use crate::http::metric;
use crate::keyless::{FIXED_ROSTER, ROSTER, Roster, add, open, until_told};

/// The names of one write. They are so long that 50,000 of them exceed the limit of a command's events.
const NAMES_PER_WRITE: u32 = 5_000;
const PREFIX: &str = "a name of the usual length";

/// Opens a session that expires soon after it is dropped, and adds names in it.
async fn session_with(roster: &Cluster<Roster>, nodes: &Nodes, names: u32) -> Session {
    let (session, _) = Session::connect(nodes.client(), roster.peers().to_vec(), Duration::from_secs(5)).await.unwrap();
    for write in 0..names.div_ceil(NAMES_PER_WRITE) {
        let command = add(&format!("{PREFIX} {write} "), names.min(NAMES_PER_WRITE)).to_string();
        session.submit_ephemeral(command).await.unwrap().await.unwrap();
    }
    session
}

/// Closes one session, and lets another expire under a new leader.
fn end_completely(variant: &str, names: u32) -> Nodes {
    let mut nodes = Nodes::start(3);
    nodes.create("roster", ROSTER, &["--config", variant]);
    runtime().block_on(async {
        let roster = open(&nodes).await;
        let mut counts = roster.follow(&json!("count"));
        match session_with(&roster, &nodes, names).await.close().await {
            Ok(()) | Err(SessionFailure::Timeout { .. }) => until_told(&mut counts, 0).await,
            Err(failure) => panic!("{failure}"),
        }

        let session = session_with(&roster, &nodes, names).await;
        until_told(&mut counts, names.into()).await;
        nodes.kill(nodes.leader("roster"));
        drop(session);
        until_told(&mut counts, 0).await;
    });
    nodes
}

#[test]
fn each_of_50_000_names_gets_an_event() {
    let nodes = end_completely("events", 50_000);
    runtime().block_on(async {
        let mut entries = open(&nodes).await.events("gone", Start::Oldest).await.unwrap();
        let entry = tokio::time::timeout(MAX_WAIT, entries.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(entry.events.len(), 50_000);
    });
}

#[test]
#[ignore = "takes half a minute"]
fn half_a_million_names_end_with_their_session() {
    end_completely("right", 500_000);
}

#[test]
fn a_session_that_has_filled_the_memory_ends() {
    let nodes = Nodes::start(1);
    nodes.create("roster", ROSTER, &["--memory-bytes", "12MiB"]);
    runtime().block_on(async {
        let roster = open(&nodes).await;
        let session = roster.session(MAX_WAIT).await.unwrap();
        for write in 0.. {
            if let Err(error) = session.write_ephemeral(&add(&format!("{write}/"), NAMES_PER_WRITE)).await {
                assert_eq!(error.kind(), ErrorKind::Crashed, "{error}");
                break;
            }
        }
        session.close().await.unwrap();
        assert_eq!(roster.read(&json!("count")).await.unwrap(), 0);
    });
}

fn start(nodes: &mut Nodes) {
    nodes.start_node_with(0, &format!("http_addr = \"{}\"", nodes.address(0)));
}

/// Creates a cluster, and closes a session whose end fails. Returns its ID.
fn orphan(nodes: &mut Nodes, options: &[&str]) -> u64 {
    start(nodes);
    nodes.create("roster", ROSTER, options);
    runtime().block_on(async {
        let session = open(nodes).await.session(MAX_WAIT).await.unwrap();
        session.write_ephemeral(&add("a", 3)).await.unwrap();
        let error = session.close().await.unwrap_err();
        assert!(error.kind() == ErrorKind::Crashed && format!("{error:#}").contains("data remains"), "{error:?}");
        session.id().0
    })
}

fn reported_orphan(nodes: &Nodes) -> Option<u64> {
    let sample = "cluster_oldest_orphaned_session{cluster=\"roster\"}";
    metric(&nodes.address(0).to_string(), sample).map(|session| session as u64)
}

fn until_removed(nodes: &Nodes) {
    let peer = nodes.list("roster", &[0]);
    until("the data is removed", || nodes.run_ok(&["query", &peer, "\"count\""]).trim() == "0");
    until("the metric is gone", || reported_orphan(nodes).is_none());
    assert!(!nodes.run_ok(&["status", &peer]).contains("ephemeral data"));
}

#[test]
fn a_faulty_end_is_reported_until_an_upgrade_fixes_it_and_blocks_no_other_upgrade() {
    let mut nodes = Nodes::prepare(1);
    let session = orphan(&mut nodes, &["--config", "faulty-end"]);
    let peer = nodes.list("roster", &[0]);

    let rebuilt = zraft_test_support::accounts::next_build(&std::fs::read(ROSTER).unwrap());
    nodes.run_ok(&["upgrade", &peer, "--backend", &crate::upgrade::write_component(&nodes, "rebuilt", &rebuilt)]);
    assert!(nodes.terminate(0));
    start(&mut nodes);
    assert_eq!(nodes.run_ok(&["query", &peer, "\"count\""]).trim(), "3");
    assert!(nodes.run_ok(&["status", &peer]).contains(&format!("still has the ephemeral data of session {session},")));
    until("a metric names the session", || reported_orphan(&nodes) == Some(session));

    nodes.run_ok(&["upgrade", &peer, "--backend", FIXED_ROSTER]);
    until_removed(&nodes);
}

#[test]
fn an_end_that_lacks_fuel_finishes_when_the_budget_rises() {
    let mut nodes = Nodes::prepare(1);
    orphan(&mut nodes, &["--config", "slow-end", "--apply-fuel", "5000000", "--chunk-fuel", "5000000"]);
    nodes.run_ok(&["settings", &nodes.list("roster", &[0]), "--chunk-fuel", "1000000000"]);
    until_removed(&nodes);
}

//! Tests that components are sandboxed, and that replicas are verified.

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinSet;
use zraft::client::{LightSession, NewCluster, SessionError, SessionOptions};
use zraft::protocol::{GuestFault, RequestError};

use crate::harness::{MAX_WORK, Nodes, runtime, until};

const HOSTILE: &str = "tests/components/hostile.wasm";
const BROKEN: &[u8] = include_bytes!("../components/broken.wasm");

/// A session that waits until an endless loop has run out of fuel.
fn patient(nodes: &Nodes) -> LightSession {
    let options = SessionOptions { request_timeout: MAX_WORK, attempt_timeout: MAX_WORK, ..SessionOptions::default() };
    LightSession::with_options(nodes.client(), nodes.peers("bad"), options)
}

#[test]
fn a_command_that_kills_the_backend_is_skipped_everywhere_and_its_client_gets_the_reason() {
    let mut nodes = Nodes::start(3);
    nodes.create("bad", HOSTILE, &[]);
    let peer = nodes.peers("bad")[0].to_string();
    nodes.run_ok(&["write", &peer, "before"]);
    let skipped = nodes.run_err(1, &["write", &peer, "panic"]);
    assert!(skipped.contains("told to panic") && skipped.contains("skipped"), "{skipped}");
    runtime().block_on(async {
        let session = Arc::new(patient(&nodes));
        // The writes arrive in one batch, and only the bad ones fail.
        let mut writes = JoinSet::new();
        for word in ["a", "recurse", "b", "short", "panic", "c"] {
            let session = Arc::clone(&session);
            writes.spawn(async move { (word, session.write(word).await) });
        }
        for (word, result) in writes.join_all().await {
            let kind = match result {
                Ok(_) => None,
                Err(SessionError::Failed(RequestError::Skipped { fault, .. })) => Some(fault.kind),
                Err(error) => panic!("{word}: {error}"),
            };
            let expected = match word {
                "recurse" => Some(GuestFault::StackOverflow),
                "short" => Some(GuestFault::BrokenContract),
                "panic" => Some(GuestFault::Trap),
                _ => None,
            };
            assert_eq!(kind, expected, "{word}");
        }
        let error = session.write("loop").await.unwrap_err();
        let SessionError::Failed(RequestError::Skipped { fault, .. }) = error else { panic!("{error}") };
        assert_eq!(fault.kind, GuestFault::OutOfFuel);
        session.write("after").await.unwrap();
    });
    nodes.until_equal("bad");
    // After a restart, replicas follow the verdicts in the log.
    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| nodes.start_node(number));
    nodes.run_ok(&["write", &peer, "again"]);
    nodes.until_equal("bad");
}

/// This component's replies include the number of queries so far, and a shared instance runs those too.
#[test]
fn a_replica_whose_state_depends_on_more_than_its_log_is_found_and_replaced() {
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, r#"isolation = "shared""#));
    nodes.provide_compiled(BROKEN);
    let config = "counted-queries".into();
    let new = NewCluster { config, ..NewCluster::new(nodes.peers("bad"), Bytes::from_static(BROKEN)) };
    runtime().block_on(async { nodes.client().create(new).await.unwrap() });

    let follower = (nodes.leader("bad") + 1) % 3;
    let peer = nodes.peers("bad")[follower].clone();
    nodes.run_ok(&["query", &peer.to_string(), "x"]);
    nodes.run_ok(&["write", &peer.to_string(), "x"]);

    // So few entries do not trigger a snapshot. The replica has one only because it received the majority's state in
    // quarantine.
    until("the follower has the majority's state", || {
        nodes
            .status(&peer)
            .is_some_and(|status| status["snapshot"].as_u64() > Some(0) && status["quarantine"].is_null())
    });
    nodes.until_equal("bad");
    let text = nodes.run_ok(&["status", nodes.address(follower).as_str()]);
    assert!(text.contains(&format!("WARNING: {peer} was in quarantine 0 hours ago")), "{text}");
    let written = nodes.run_ok(&["write", &peer.to_string(), "x"]);
    assert!(written.contains("after 0 queries"), "{written}");
}

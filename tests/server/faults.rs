//! Tests backends that misbehave.

use std::time::Duration;

use crate::harness::{Nodes, runtime};
use zraft::client::{Kv, LightSession, NewCluster, Session, SessionError, SessionFailure, SessionOptions};
use zraft::protocol::{MAX_DATA_BYTES, RequestError};
use zraft::settings::{Budgets, Settings};

/// A duration that is longer than any test.
const LONG: Duration = Duration::from_secs(60);

const HOSTILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/hostile.wasm");

#[test]
fn short_queries_are_answered_during_long_ones() {
    /// Far more short queries than could slip in before a long query begins.
    const SHORT: usize = 30;
    let nodes = Nodes::start(1);
    nodes.create("bad", HOSTILE, &[]);
    runtime().block_on(async {
        let options = SessionOptions { request_timeout: LONG, attempt_timeout: LONG, ..SessionOptions::default() };
        let light = LightSession::with_options(nodes.client(), nodes.peers("bad"), options);
        let (session, _) = Session::connect_with(nodes.client(), nodes.peers("bad"), LONG, options).await.unwrap();
        // Connect first, since that could take longer than all the short queries.
        light.query("x").await.unwrap();
        let short = async || {
            for _ in 0..SHORT {
                session.query("x").await.unwrap();
            }
        };
        // The first long query causes spares to be built, and a later one can arrive before they are ready.
        for _ in 0..10 {
            let mut long = std::pin::pin!(light.query("loop"));
            tokio::select! {
                answer = &mut long => drop(answer.unwrap_err()),
                () = short() => return drop(long.await.unwrap_err()),
            }
        }
        panic!("short queries have waited for each long one");
    });
}

#[test]
fn a_write_that_cannot_be_retried_waits_longer_than_one_attempt() {
    let nodes = Nodes::start(1);
    nodes.create("bad", HOSTILE, &[]);
    runtime().block_on(async {
        // This is much less time than the command takes to run out of fuel.
        let attempt_timeout = Duration::from_millis(20);
        let options = SessionOptions { request_timeout: LONG, attempt_timeout, ..SessionOptions::default() };
        let light = LightSession::with_options(nodes.client(), nodes.peers("bad"), options);
        for connection in ["new", "open"] {
            let written = light.write("loop").await;
            let is_answered = matches!(written, Err(SessionError::Failed(RequestError::Skipped { .. })));
            assert!(is_answered, "{connection} connection: {written:?}");
        }
    });
}

#[test]
fn a_query_that_kills_the_backend_fails_alone() {
    let nodes = Nodes::start(3);
    nodes.create("bad", HOSTILE, &[]);
    runtime().block_on(async {
        let session = LightSession::new(nodes.client(), nodes.peers("bad"));
        session.write("before").await.unwrap();
        let error = session.query("panic").await.unwrap_err();
        let SessionError::Failed(RequestError::BackendFault { message }) = error else { panic!("{error}") };
        assert!(message.contains("told to panic"), "{message}");
        assert_eq!(session.query("still there").await.unwrap(), "still there");
        session.write("after").await.unwrap();
    });
    nodes.until_equal("bad");
}

#[test]
fn a_session_survives_a_command_that_kills_the_backend_and_can_be_closed() {
    let nodes = Nodes::start(3);
    nodes.create("bad", HOSTILE, &[]);
    runtime().block_on(async {
        let (session, _notices) = Session::connect(nodes.client(), nodes.peers("bad"), LONG).await.unwrap();
        session.write("first").await.unwrap();
        let error = session.write_ephemeral("panic").await.unwrap_err();
        let SessionFailure::Skipped { fault, .. } = error else { panic!("{error}") };
        assert!(fault.message.contains("told to panic"), "{fault}");
        session.write("third").await.unwrap();
        // The component also panics whenever a session ends.
        assert!(matches!(session.close().await, Err(SessionFailure::Failed(_))));
    });
    let status = nodes.until_equal("bad");
    assert!(status.iter().all(|peer| peer["sessions"] == 0), "{status:?}");
}

#[test]
fn a_refusal_is_a_normal_answer() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    let refused = nodes.run_err(1, &["kv", "put", &peer, "", "a key must not be empty"]);
    assert!(refused.contains("a key has 1 to"), "{refused}");
    let malformed = nodes.run_err(1, &["write", &peer, "\u{7f}not a command"]);
    assert!(malformed.contains("malformed command"), "{malformed}");
    nodes.run_err(5, &["kv", "get", &peer, "nothing here"]);
    nodes.run_err(5, &["kv", "del", &peer, "nothing here"]);
}

#[test]
fn large_values_are_replicated_and_too_large_ones_are_refused() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &["--max-log-count", "4", "--kept-log-count", "0"]);
    let large = vec![b'x'; MAX_DATA_BYTES - 100];
    let runtime = runtime();
    let reads_back = |nodes: &Nodes| {
        runtime.block_on(async {
            for peer in nodes.peers("kv") {
                let kv = Kv::new(LightSession::new(nodes.client(), vec![peer]));
                assert!(kv.get("large 7").await.unwrap().unwrap().value == large);
            }
        });
    };
    runtime.block_on(async {
        let kv = nodes.kv("kv");
        // Write more than fits in a snapshot block, an append message, or a stream's window.
        for number in 0..8 {
            kv.put(format!("large {number}"), large.clone()).await.unwrap();
        }
        let error = kv.put("too large", vec![0; MAX_DATA_BYTES]).await.unwrap_err();
        assert!(error.to_string().contains("more than"), "{error}");
    });
    reads_back(&nodes);
    nodes.kill(1);
    nodes.start_node(1);
    reads_back(&nodes);
    nodes.until_equal("kv");
}

/// Takes over 20 s, because the node computes for longer than a shutdown waits.
#[test]
fn a_component_that_computes_for_long_does_not_keep_its_node_from_stopping() {
    let mut nodes = Nodes::start(1);
    runtime().block_on(async {
        // With this much fuel, a query outlasts the shutdown timeout even on a fast machine.
        let budgets = Budgets { query_fuel: 1_000 * Budgets::default().query_fuel, ..Budgets::default() };
        let settings = Settings { budgets, ..Settings::default() };
        let component = std::fs::read(HOSTILE).unwrap();
        nodes.provide_compiled(&component);
        let new = NewCluster { settings, ..NewCluster::new(nodes.peers("bad"), component.into()) };
        nodes.client().create(new).await.unwrap();
        let session = LightSession::new(nodes.client(), nodes.peers("bad"));
        session.query("up").await.unwrap();
        let result = session.query("loop").await;
        assert!(matches!(result, Err(SessionError::AllFailed(_) | SessionError::Timeout { .. })), "{result:?}");
    });
    assert!(nodes.terminate(0), "{}", nodes.log(0));
    nodes.until_logged(0, "stopping without it");
}

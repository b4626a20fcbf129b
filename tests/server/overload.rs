//! Tests a node that gets more requests than its component can answer. `benches/nodes` measures the rates.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use zraft::client::{LightSession, Session, SessionOptions};
use zraft_test_support::components::write_spin;

use crate::api::Api;
use crate::harness::{MAX_WORK, runtime, until};
use crate::http::metric;

/// A call of at least 10 ms on any machine.
const SLOW: &[u8] = &50_000_000_u32.to_le_bytes();
const CALLS: usize = 150;

fn start() -> Api {
    let api = Api::start(1, "");
    api.nodes.create("spin", &write_spin(api.nodes.folder()), &[]);
    api
}

#[test]
fn writes_that_cannot_meet_their_deadline_stay_out_of_the_log() {
    let api = start();
    let last = || api.nodes.until_equal("spin")[0]["last"].as_u64().unwrap();
    let authorization = format!("authorization: Bearer {}\r\n", api.token("ann"));
    let write = |headers| api.send_as(&authorization, "POST /v1/spin/write", headers, SLOW);
    until("a write succeeds", || write("").status == 200);
    let before = last();

    let answers: Vec<_> = std::thread::scope(|scope| {
        let calls: Vec<_> = (0..CALLS).map(|_| scope.spawn(|| write("zraft-timeout-ms: 1000\r\n"))).collect();
        calls.into_iter().map(|call| call.join().unwrap()).collect()
    });
    let refused = answers.iter().filter(|answer| answer.status == 503 && answer.json()["applied"] == "no").count();
    assert!(refused > 0);
    assert!(last() - before <= (CALLS - refused) as u64, "a refused write is in the log");
    until("it is counted", || metric(api.address(), "cluster_shed_requests_total{cluster=\"spin\"}") > Some(0.0));
}

#[test]
fn writes_and_queries_overtake_the_backlog_of_another_client() {
    let api = start();
    let nodes = &api.nodes;
    let patient = SessionOptions { request_timeout: MAX_WORK, attempt_timeout: MAX_WORK, ..SessionOptions::default() };
    runtime().block_on(async {
        let light = LightSession::with_options(nodes.client(), nodes.peers("spin"), patient);
        light.query(SLOW).await.unwrap();

        for is_write in [false, true] {
            let connecting =
                Session::connect_with(nodes.client(), nodes.peers("spin"), Duration::from_secs(60), patient);
            let (heavy, _notices) = connecting.await.unwrap();
            let heavy = Arc::new(heavy);
            let call = |heavy: Arc<Session>| async move {
                if is_write { heavy.write(SLOW).await.map(drop) } else { heavy.query(SLOW).await.map(drop) }
            };
            let mut backlog: JoinSet<_> = (0..CALLS).map(|_| call(Arc::clone(&heavy))).collect();
            backlog.join_next().await.unwrap().unwrap().unwrap();

            if is_write {
                light.write(SLOW).await.unwrap();
            } else {
                light.query(SLOW).await.unwrap();
            }
            while backlog.try_join_next().is_some() {}
            assert!(backlog.len() > CALLS / 2, "only {} calls were overtaken", backlog.len());
        }
    });
}

//! Tests services through the client library, using the bundled `seats`: leader failures, upgrades, sessions and
//! timers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;
use zraft::client::{LightSession, Live, Service, ServiceError, Session, SessionOptions};

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime};

/// The second version of `seats`, which can also list holds.
const SEATS_2: &[u8] = include_bytes!("../components/seats-2.wasm");

/// How long `seats` holds seats.
const HOLD: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Ticket {
    id: u64,
    until_ms: u64,
}

async fn seats(nodes: &Nodes) -> Service {
    let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
    let session = LightSession::with_options(nodes.client(), nodes.peers("seats"), options);
    Service::new(session).await.unwrap()
}

/// Waits until a live query delivers `expected`. Each update must differ from the previous one.
async fn until_told(live: &mut Live, expected: Value, within: Duration) {
    let mut before = None;
    let told = timeout(within, async {
        loop {
            let answer = live.next().await.unwrap();
            assert_ne!(before.as_ref(), Some(&answer.result), "it was told twice");
            if answer.result == expected {
                return;
            }
            before = Some(answer.result);
        }
    });
    told.await.unwrap_or_else(|_| panic!("the live query does not tell {expected}"));
}

#[test]
fn live_queries_go_on_when_leaders_die_and_when_nodes_stop() {
    let mut nodes = Nodes::start(3);
    nodes.create("seats", "seats", &[]);
    let runtime = runtime();
    let (service, mut live) = runtime.block_on(async {
        let service = seats(&nodes).await;
        let mut live = service.live("free", &json!(["concert"])).await.unwrap();
        assert_eq!(live.next().await.unwrap().result, 100);
        (service, live)
    });
    for round in 0..4_u32 {
        // Any peer can be serving the live query. After two rounds, it has been lost at least once.
        let leader = nodes.leader("seats");
        if round % 2 == 0 {
            nodes.kill(leader);
        } else {
            assert!(nodes.terminate(leader));
        }
        runtime.block_on(async {
            let seats = 101 + round;
            let (arguments, id) = (json!({ "event": "concert", "seats": seats }), format!("round {round}"));
            service.call("set-capacity", &arguments, Some(&id)).await.unwrap();
            until_told(&mut live, json!(seats), MAX_WAIT).await;
        });
        nodes.start_node(leader);
    }
}

#[test]
fn a_call_runs_once_by_its_request_id_and_errors_tell_what_is_wrong() {
    let nodes = Nodes::start(1);
    nodes.create("seats", "seats", &[]);
    runtime().block_on(async {
        let service = seats(&nodes).await;
        let hold = async |seats: u32, id| service.call("hold", &json!(["concert", seats]), id).await;
        let first = hold(2, Some("order 1")).await.unwrap();
        assert_eq!(hold(2, Some("order 1")).await.unwrap(), first);
        assert!(matches!(hold(3, Some("order 1")).await, Err(ServiceError::RequestIdReused)));
        assert_eq!(service.query_as::<u32>("free", ("concert",)).await.unwrap(), 98);

        let ticket: Ticket = service.call_as("hold", ("concert", 1)).await.unwrap();
        assert!(ticket.id > first.index.0 && ticket.until_ms > 0);
        let refused = hold(98, None).await;
        assert!(
            matches!(&refused, Err(ServiceError::Returned(reason)) if reason == "97 seats are free"),
            "{refused:?}"
        );
        let writes = service.query("hold", &json!(["concert", 1])).await;
        assert!(matches!(&writes, Err(ServiceError::Refused(_))), "{writes:?}");
        let unknown = service.call("sell", &json!([]), None).await;
        assert!(matches!(&unknown, Err(ServiceError::NoSuchFunction { .. })), "{unknown:?}");
        assert!(matches!(hold(0, None).await, Err(ServiceError::Returned(_))));
        assert_eq!(service.query("free", &json!(["concert"])).await.unwrap(), 97, "errors write nothing");
    });
}

#[test]
fn a_backend_has_no_functions() {
    let nodes = Nodes::start(1);
    nodes.create("counter", "counter", &[]);
    runtime().block_on(async {
        let Err(refused) = Service::new(LightSession::new(nodes.client(), nodes.peers("counter"))).await else {
            panic!("the counter is no service")
        };
        assert!(refused.to_string().contains("zraft write"), "{refused}");
    });
}

#[test]
fn every_peer_knows_the_new_functions_once_an_upgrade_has_returned() {
    let nodes = Nodes::start(3);
    nodes.create("seats", "seats", &[]);
    nodes.provide_compiled(SEATS_2);
    runtime().block_on(async {
        let (client, peers) = (nodes.client(), nodes.peers("seats"));
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let sessions = peers.iter().map(|peer| LightSession::with_options(nodes.client(), vec![peer.clone()], options));
        let mut services = Vec::new();
        for session in sessions {
            services.push(Service::new(session).await.unwrap());
        }
        client.upgrade(&peers[0], SEATS_2.into(), None, MAX_WORK).await.unwrap();
        for service in services {
            assert!(service.refresh().await.unwrap().find("held").is_some());
        }
    });
}

#[test]
fn calls_go_on_during_an_upgrade() {
    let nodes = Nodes::start(3);
    nodes.create("seats", "seats", &[]);
    nodes.provide_compiled(SEATS_2);
    runtime().block_on(async {
        let service = seats(&nodes).await;
        service.call("set-capacity", &json!(["concert", 1_000_000]), None).await.unwrap();
        let mut live = service.live("sold", &json!(["concert"])).await.unwrap();
        let is_over = AtomicBool::new(false);
        let sell = async {
            let mut sold = 0_u32;
            while !is_over.load(Ordering::Relaxed) {
                let (hold, confirm) = (format!("hold {sold}"), format!("confirm {sold}"));
                let ticket = service.call("hold", &json!(["concert", 1]), Some(&hold)).await.unwrap().result;
                service.call("confirm", &json!([ticket["id"]]), Some(&confirm)).await.unwrap();
                sold += 1;
            }
            sold
        };
        let upgrade = async {
            let (client, peer) = (nodes.client(), &nodes.peers("seats")[0]);
            client.upgrade(peer, SEATS_2.into(), None, MAX_WORK).await.unwrap();
            // The function is new, and this client has cached the old interface, which it trusts for a second.
            let deadline = std::time::Instant::now() + MAX_WAIT;
            let is_there = loop {
                match service.query("held", &json!(["concert"])).await {
                    Err(ServiceError::NoSuchFunction { .. }) if std::time::Instant::now() < deadline => {
                        tokio::task::yield_now().await;
                    }
                    answer => break answer,
                }
            };
            is_over.store(true, Ordering::Relaxed);
            is_there.unwrap()
        };
        let (sold, held) = tokio::join!(sell, upgrade);
        assert!(sold > 0 && held.is_array(), "{sold}, {held}");
        until_told(&mut live, json!(sold), MAX_WAIT).await;
    });
}

/// Takes over 20 s, because seats are held for 30 s.
#[test]
fn seats_are_free_again_when_their_time_is_up_and_presence_ends_with_its_session() {
    let nodes = Nodes::start(3);
    nodes.create("seats", "seats", &[]);
    runtime().block_on(async {
        let service = seats(&nodes).await;
        service.call("hold", &json!(["concert", 5]), None).await.unwrap();
        let mut free = service.live("free", &json!(["concert"])).await.unwrap();
        until_told(&mut free, json!(95), MAX_WAIT).await;

        let mut present = service.live("present", &json!(["concert"])).await.unwrap();
        until_told(&mut present, json!(0), MAX_WAIT).await;
        let (session, _notices) = Session::connect(nodes.client(), nodes.peers("seats"), MAX_WAIT).await.unwrap();
        let here = service.prepare("here", &json!(["concert"])).unwrap();
        let written = session.write(here.data.clone()).await.unwrap();
        assert_eq!(here.read(&written.reply).unwrap(), Value::Null);
        until_told(&mut present, json!(1), MAX_WAIT).await;
        session.close().await.unwrap();
        until_told(&mut present, json!(0), MAX_WAIT).await;

        // There are no calls in the meantime.
        until_told(&mut free, json!(100), HOLD + MAX_WAIT).await;
    });
}

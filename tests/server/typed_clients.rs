//! Tests the typed parts of the Rust client: calls that run exactly once, followed queries, and generated clients.

#[path = "../docs/programs/seats.rs"]
pub mod seats;
mod shop {
    include!("../../src/codegen/tests/shop.rs.golden");
}

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use zraft::client::generated::{FromJson as _, FunctionError, ToJson as _};
use zraft::client::{
    Api, Ending, Json, Kv, KvError, KvSession, LightSession, Notice, ServiceError, Session, SessionFailure,
    SessionOptions, Typed,
};
use zraft::protocol::MAX_TRIGGERS;

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime};
use seats::SeatsClient;

/// A session timeout that is long enough for an election.
const LONG: Duration = Duration::from_secs(20);

enum Counter {}

impl Api for Counter {
    type Codec = Json;
    type Command = i64;
    type Query = ();
    type Reply = i64;
}

fn light_session(nodes: &Nodes, name: &str) -> LightSession {
    let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
    LightSession::with_options(nodes.client(), nodes.peers(name), options)
}

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(MAX_WAIT, work).await.expect("it ends in time")
}

#[test]
fn typed_calls_run_exactly_once_while_the_leader_is_killed() {
    const CALLERS: usize = 32;
    const CALLS: usize = 20;
    let mut nodes = Nodes::start(3);
    nodes.create("counter", "counter", &[]);
    let leader = nodes.leader("counter");

    runtime().block_on(async {
        let counter = Arc::new(Typed::<Counter, _>::new(light_session(&nodes, "counter").with_request_ids()));
        let plain = Arc::new(Typed::<Counter, _>::new(light_session(&nodes, "counter")));
        let (progress, mut sum) = watch::channel(0);
        let mut callers = JoinSet::new();
        for caller in 0..CALLERS {
            let (counter, plain, progress) = (Arc::clone(&counter), Arc::clone(&plain), progress.clone());
            callers.spawn(async move {
                let mut sums = Vec::new();
                for _ in 0..CALLS {
                    let sum = if caller % 2 == 0 {
                        counter.write(&1).await
                    } else {
                        plain.apply(&1).await.map(|it| it.value)
                    };
                    sums.push(sum.unwrap());
                    progress.send_modify(|calls| *calls += 1);
                }
                sums
            });
        }
        sum.wait_for(|calls| *calls >= 2 * CALLERS).await.unwrap();
        nodes.kill(leader);

        let sums: BTreeSet<_> = callers.join_all().await.into_iter().flatten().collect();
        assert!(sums.into_iter().eq(1..=(CALLERS * CALLS) as i64));
        let first = plain.apply_once("order-17", &1).await.unwrap();
        assert_eq!(plain.apply_once("order-17", &1).await.unwrap(), first);
        assert!(plain.apply(&1).await.unwrap().index > first.index);
    });
}

#[test]
fn a_followed_query_delivers_each_change_through_a_failover_and_no_notice() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let leader = nodes.leader("kv");

    runtime().block_on(async {
        let writer = Kv::new(light_session(&nodes, "kv").with_request_ids());
        let (session, mut notices) = Session::connect(nodes.client(), nodes.peers("kv"), LONG).await.unwrap();
        let kv = KvSession::new(session);
        let (mut entry, mut first) = (kv.follow("a/1"), kv.follow_prefix("a/", 1));
        assert_eq!(entry.next().await.unwrap().value, None);

        let index = writer.put("a/1", "before").await.unwrap();
        assert!(soon(entry.next()).await.unwrap().index >= index);
        assert!(!first.next().await.unwrap().value.more);
        nodes.kill(leader);
        writer.put("a/2", "").await.unwrap();
        assert!(soon(first.next()).await.unwrap().value.more);
        writer.put("a/1", "after").await.unwrap();
        assert_eq!(soon(entry.next()).await.unwrap().value.unwrap().value, b"after");

        // A query that is dropped gives its trigger back.
        for _ in 0..=MAX_TRIGGERS {
            kv.follow("b").next().await.unwrap();
        }

        kv.session().close().await.unwrap();
        let ended = soon(entry.next()).await;
        assert!(matches!(ended, Err(KvError::InSession(SessionFailure::Ended(Ending::Closed)))), "{ended:?}");
        assert_eq!(soon(notices.next()).await, Some(Notice::Ended(Ending::Closed)));
    });
}

#[test]
fn a_generated_client_has_typed_calls_errors_and_live_queries_in_and_outside_a_session() {
    let nodes = Nodes::start(1);
    nodes.create("seats", "seats", &[]);
    let second = Bytes::from_static(include_bytes!("../components/seats-2.wasm"));
    nodes.provide_compiled(&second);

    runtime().block_on(async {
        let seats = SeatsClient::new(light_session(&nodes, "seats")).await.unwrap();
        let mut present = seats.present("concert").live().await.unwrap();
        assert_eq!(present.next().await.unwrap().value, 0);
        let ticket = seats.hold("concert", 2).request_id("order-17").await.unwrap();
        assert_eq!(seats.hold("concert", 2).request_id("order-17").await.unwrap(), ticket);
        let refused = seats.hold("concert", 99).await.unwrap_err();
        assert!(matches!(&refused, FunctionError::Returned(reason) if reason == "98 seats are free"), "{refused}");

        let (session, _) = Session::connect(nodes.client(), nodes.peers("seats"), LONG).await.unwrap();
        let mine = seats.in_session(&session);
        mine.here("concert").ephemeral().await.unwrap();
        assert_eq!(soon(present.next()).await.unwrap().value, 1);
        for misused in [seats.here("concert").ephemeral().await, mine.here("concert").request_id("a").await] {
            assert!(matches!(misused, Err(FunctionError::Service(ServiceError::Arguments(_)))), "{misused:?}");
        }

        nodes.client().upgrade(&nodes.peers("seats")[0], second, None, MAX_WORK).await.unwrap();
        // A hold lasts for 30 s, which an upgrade can exceed on a busy machine.
        let ticket = mine.hold("concert", 2).await.unwrap();
        assert!(mine.confirm(ticket.value.id).await.unwrap().index > ticket.index);
        assert_eq!(mine.sold("concert").await.unwrap(), 2);
        session.close().await.unwrap();
        assert_eq!(soon(present.next()).await.unwrap().value, 0);
    });
}

#[test]
fn generated_types_have_the_json_of_their_service() {
    let order = shop::Order {
        lines: vec![shop::Line { product_id: u64::MAX, count: 2, note: None }],
        payment: shop::Payment::GiftCard((7, 'é')),
        state: Some(shop::State::SoldOut),
    };
    let mut json = serde_json::json!({
        "lines": [{ "product-id": u64::MAX.to_string(), "count": 2, "note": null }],
        "payment": { "gift-card": [7, "é"] },
        "state": "sold-out",
    });
    assert_eq!(order.to_json(), json);
    json["added-by-an-upgrade"] = 1.into();
    assert_eq!(shop::Order::from_json(&json).unwrap(), order);

    let rights = shop::Rights { write: true, ..shop::Rights::default() };
    assert_eq!((rights.to_json(), shop::Rights::from_json(&rights.to_json()).unwrap()), (["write"].into(), rights));
}

//! Tests the locks and elections of the Rust client. `tests/contenders` runs locks beside those of other languages.

use std::time::Duration;

use tokio::time::timeout;
use zraft::client::{Api, Election, Json, LeaseError, LightSession, Locks, Session, Typed};

use crate::harness::{MAX_WAIT, Nodes, runtime};

/// A timeout that is long enough for an election.
const LONG: Duration = Duration::from_secs(20);

enum AnyJson {}

impl Api for AnyJson {
    type Codec = Json;
    type Command = ();
    type Query = serde_json::Value;
    type Reply = serde_json::Value;
}

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(MAX_WAIT, work).await.expect("it ends in time")
}

/// Waits until this many sessions wait for the door.
async fn until_waiting(nodes: &Nodes, count: u64) {
    let (session, _) = Session::connect(nodes.client(), nodes.peers("lock"), LONG).await.unwrap();
    let lock = Typed::<AnyJson, _>::new(session);
    let mut holder = lock.follow(&serde_json::json!({ "holder": "door" })).unwrap();
    while soon(holder.next()).await.unwrap().value["held_by"]["waiting"] != count {}
}

#[test]
fn a_lock_passes_in_order_through_a_failover_and_skips_those_who_gave_up() {
    let mut nodes = Nodes::start(3);
    nodes.create("lock", "lock", &[]);
    let leader = nodes.leader("lock");

    runtime().block_on(async {
        let locks = Locks::new(nodes.client(), nodes.peers("lock")).with_timeout(LONG);
        let wait = || {
            tokio::spawn({
                let locks = locks.clone();
                async move { locks.acquire("door").await.unwrap() }
            })
        };
        let first = locks.acquire("door").await.unwrap();
        assert!(locks.try_acquire("door").await.unwrap().is_none());

        let mut waiters = Vec::new();
        for count in 1..=3 {
            waiters.push(wait());
            until_waiting(&nodes, count).await;
        }
        waiters.remove(0).abort();
        until_waiting(&nodes, 2).await;

        nodes.kill(leader);
        until_waiting(&nodes, 2).await;
        assert!(first.is_held());
        let mut token = first.token();
        drop(first);
        for waiter in waiters {
            let lease = soon(waiter).await.unwrap();
            assert!(lease.token() > std::mem::replace(&mut token, lease.token()));
            lease.release().await.unwrap();
        }
        assert!(locks.try_acquire("door").await.unwrap().is_some());
    });
}

#[test]
fn a_holder_that_cannot_reach_the_cluster_learns_of_its_loss() {
    let nodes = Nodes::start(1);
    nodes.create("lock", "lock", &[]);

    runtime().block_on(async {
        let locks = Locks::new(nodes.client(), nodes.peers("lock")).with_timeout(Duration::from_secs(2));
        let lease = locks.acquire("door").await.unwrap();
        nodes.pause(0);
        soon(lease.lost()).await;
        assert!(!lease.is_held());

        nodes.resume(0);
        let token = lease.token();
        drop(lease);
        assert!(soon(locks.acquire("door")).await.unwrap().token() > token);
    });
}

#[test]
fn one_candidate_leads_until_it_is_deposed() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);

    runtime().block_on(async {
        let kv = zraft::client::Kv::new(LightSession::new(nodes.client(), nodes.peers("kv")));
        let election = Election::new(nodes.client(), nodes.peers("kv"), "scheduler").with_timeout(LONG);
        let ann = election.campaign("ann").await.unwrap();
        let bob = tokio::spawn(async move { election.campaign("bob").await.unwrap() });
        let leader = kv.get("scheduler").await.unwrap().unwrap();
        assert_eq!((&leader.value[..], leader.index, ann.is_held()), (&b"ann"[..], ann.token(), true));

        kv.delete("scheduler").await.unwrap();
        soon(ann.lost()).await;
        let bob = soon(bob).await.unwrap();
        assert!(!ann.is_held() && bob.token() > ann.token());
        ann.release().await.unwrap();
        assert_eq!(kv.get("scheduler").await.unwrap().unwrap().value, b"bob");

        let misdirected = Locks::new(nodes.client(), nodes.peers("kv")).acquire("door").await;
        assert!(matches!(misdirected, Err(LeaseError::Malformed(_))), "{misdirected:?}");
    });
}

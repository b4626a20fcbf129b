//! Tests the lives of a handle's sessions: under a blocked runtime, in an outage, and when their nodes are replaced.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tokio::time::timeout;
use zraft::client::Session;
use zraft::{Cluster, Credentials, ErrorKind, JsonApi, KvApi, SessionState, TlsFiles, Zraft};

use crate::harness::{MAX_WAIT, Nodes, runtime, until};

const SESSION_TIMEOUT: Duration = Duration::from_secs(3);

async fn connect(nodes: &Nodes, addresses: &str) -> Zraft {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    zraft::connect(addresses, credentials).await.unwrap().with_timeout(MAX_WAIT)
}

async fn open_kv(nodes: &Nodes) -> Cluster<KvApi> {
    connect(nodes, &nodes.address_list()).await.cluster("kv").await.unwrap()
}

fn start(count: usize) -> Nodes {
    let nodes = Nodes::start(count);
    nodes.create("kv", "kv", &[]);
    nodes
}

/// Runs `work` on another thread's runtime, and blocks the caller meanwhile.
fn elsewhere(work: impl AsyncFnOnce() + Send) {
    std::thread::scope(|scope| drop(scope.spawn(|| runtime().block_on(work()))));
}

#[test]
fn a_session_outlives_a_blocked_runtime_and_a_failover_in_that_time() {
    // The standby acts in the last three eighths of the timeout, which must outlast a stall of a busy machine.
    let timeout = Duration::from_secs(8);
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, "election_timeout_ms = 2000"));
    nodes.create("kv", "kv", &[]);

    runtime().block_on(async {
        let kv = open_kv(&nodes).await;
        let session = kv.session(timeout).await.unwrap();
        session.put_ephemeral("lock", "mine").await.unwrap();

        // The blocking is what is tested.
        std::thread::sleep(timeout);
        until("the standby has confirmed the session", || !session.is_suspended());
        std::thread::sleep(timeout);
        nodes.kill(nodes.leader("kv"));
        std::thread::sleep(2 * timeout);

        session.put_ephemeral("other", "").await.unwrap();
        assert_eq!(kv.get("lock").await.unwrap().unwrap().session, Some(session.id().0));
    });
}

#[test]
fn a_leader_whose_runtime_is_blocked_stops_trusting_its_office() {
    let nodes = start(1);
    runtime().block_on(async {
        let lease = open_kv(&nodes).await.campaign("office", "me", SESSION_TIMEOUT).await.unwrap();

        // The task that watches the office has not run yet, and now cannot.
        elsewhere(async || open_kv(&nodes).await.delete("office").await.map(drop).unwrap());
        std::thread::sleep(SESSION_TIMEOUT);
        assert!(!lease.is_held());
    });
}

#[test]
fn a_session_that_is_taken_over_while_its_runtime_is_blocked_is_suspended() {
    let nodes = start(1);
    runtime().block_on(async {
        let peers = nodes.peers("kv");
        let (session, _) = Session::connect(nodes.client(), peers.clone(), SESSION_TIMEOUT).await.unwrap();
        let ticket = session.ticket();

        elsewhere(async || {
            let _resumed = Session::resume(nodes.client(), peers, SESSION_TIMEOUT, ticket, 0).await.unwrap();
            tokio::time::sleep(SESSION_TIMEOUT).await;
            assert!(session.is_suspended());
        });
    });
}

#[test]
fn a_dropped_session_expires_even_if_its_runtime_never_runs_again() {
    let nodes = start(1);
    let idle = runtime();
    idle.block_on(async { drop(open_kv(&nodes).await.session(SESSION_TIMEOUT).await.unwrap()) });
    until("the session has expired", || nodes.status_of(&nodes.peers("kv")[0])["sessions"] == 0);
}

#[test]
fn other_threads_hear_of_a_suspension_while_the_runtime_is_blocked() {
    let mut nodes = start(1);
    runtime().block_on(async {
        let session = open_kv(&nodes).await.session(SESSION_TIMEOUT).await.unwrap();
        let mut states = session.states();
        assert_eq!(states.next().await.unwrap().unwrap(), SessionState::Active);

        nodes.kill(0);
        let waiting = std::thread::spawn(move || runtime().block_on(async { timeout(MAX_WAIT, states.next()).await }));
        assert_eq!(waiting.join().unwrap().unwrap().unwrap().unwrap(), SessionState::Suspended);
    });
}

#[test]
fn closing_a_session_in_an_outage_ends_its_streams() {
    let mut nodes = Nodes::start(1);
    nodes.create("counter", "counter", &[]);
    runtime().block_on(async {
        let zraft = connect(&nodes, &nodes.address_list()).await;
        let counter = zraft.cluster::<JsonApi<i64, (), i64>>("counter").await.unwrap();
        let session = counter.session(100 * MAX_WAIT).await.unwrap();
        let mut states = session.states();
        let mut values = session.follow(&());
        assert_eq!(states.next().await.unwrap().unwrap(), SessionState::Active);
        assert_eq!(values.next().await.unwrap().unwrap(), 0);

        nodes.kill(0);
        timeout(Duration::from_millis(10), session.close()).await.unwrap_err();

        let ends = async {
            assert_eq!(values.next().await.unwrap().unwrap_err().kind(), ErrorKind::SessionEnded);
            assert_eq!(states.next().await.unwrap().unwrap(), SessionState::Ended);
            assert!(values.next().await.is_none() && states.next().await.is_none());
        };
        timeout(MAX_WAIT, ends).await.unwrap();
    });
}

#[test]
fn a_session_whose_caller_has_given_up_is_closed() {
    let nodes = start(1);
    let status = |key: &str| nodes.status_of(&nodes.peers("kv")[0])[key].as_u64().unwrap();
    let runtime = runtime();
    let kv = runtime.block_on(open_kv(&nodes));

    let attempts: [LocalBoxFuture<'_, ()>; 2] = [
        kv.session(100 * MAX_WAIT).map(drop).boxed_local(),
        kv.campaign("leader", "", 100 * MAX_WAIT).map(drop).boxed_local(),
    ];
    for attempt in attempts {
        let applied = status("applied");
        runtime.block_on(async { timeout(Duration::ZERO, attempt).await.unwrap_err() });
        until("the session was opened and closed", || {
            runtime.block_on(kv.get("key")).unwrap();
            status("applied") >= applied + 2 && status("sessions") == 0
        });
    }
}

#[test]
fn a_connection_opens_clusters_on_the_nodes_that_it_has_learned() {
    let mut nodes = Nodes::start(2);
    nodes.create_kv_on("kv", &[0], &[]);
    nodes.create_kv_on("other", &[1], &[]);
    runtime().block_on(async {
        let zraft = connect(&nodes, nodes.address(0).as_str()).await;
        let kv = zraft.cluster::<KvApi>("kv").await.unwrap();
        nodes.move_peers("kv", &[0], &[1]);
        kv.put("key", "moved").await.unwrap();
        nodes.kill(0);

        for (name, value) in [("kv", "moved"), ("other", "value")] {
            let opened = zraft.cluster::<KvApi>(name).await.unwrap();
            assert_eq!(opened.get("key").await.unwrap().unwrap().value, value.as_bytes());
        }
    });
}

//! Tests that clients follow a cluster whose peers all move to other nodes.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};
use zraft::client::{
    Client, KvCommand, KvExpected, KvQuery, KvReply, LightSession, Live, NewCluster, Notice, Notices, Service, Session,
    SessionOptions, Watched,
};
use zraft::codec;
use zraft::protocol::TriggerReason;
use zraft::types::PeerId;

use crate::harness::{KV, MAX_WAIT, MAX_WORK, Nodes, runtime};

const LEDGER: &[u8] = include_bytes!("../components/ledger.wasm");
const PEERS: usize = 3;
const MOVES: usize = 3;
/// How long a node keeps running after the clusters have left. Clients must learn the new members in this time.
const LINGER: Duration = Duration::from_secs(10);
/// So long that keepalives alone would not find the new members in time.
const SESSION_TIMEOUT: Duration = Duration::from_secs(120);
/// More lists of peers than a client has changes pushed for, so that it polls some.
const LISTS: usize = 20;
/// The pause between the writes of busy clients while peers are replaced.
const PACE: Duration = Duration::from_millis(20);

/// When the leader is replaced.
#[derive(Clone, Copy, Debug)]
enum Order {
    First,
    Second,
    Last,
    WithFollowers,
}

#[test]
fn clients_follow_a_backend_and_a_service_through_three_moves() {
    move_clusters(&[(KV, Order::First), (LEDGER, Order::WithFollowers)]);
}

#[test]
#[ignore = "long: eight clusters move at once"]
fn clients_follow_backends_and_services_through_three_moves_in_every_order() {
    let orders = [Order::First, Order::Second, Order::Last, Order::WithFollowers];
    move_clusters(orders.map(|order| [(KV, order), (LEDGER, order)]).as_flattened());
}

fn move_clusters(clusters: &[(&'static [u8], Order)]) {
    let nodes = start(PEERS * (MOVES + 1));
    nodes.provide_compiled(KV);
    nodes.provide_compiled(LEDGER);
    let barrier = Barrier::new(clusters.len());

    // On a busy machine, one thread for all clients would be too slow for their handshakes.
    std::thread::scope(|scope| {
        for &(component, order) in clusters {
            let (nodes, barrier) = (&nodes, &barrier);
            scope.spawn(move || runtime().block_on(move_three_times(nodes, component, order, barrier)));
        }
    });
}

/// Moves one of the clusters that share the barrier.
async fn move_three_times(nodes: &Nodes, component: &'static [u8], order: Order, barrier: &Barrier) {
    let all_clusters = async || timeout(MAX_WORK, barrier.wait()).await.expect("another cluster has failed");
    let mut cluster = Cluster::create(nodes, component, order).await;
    for first in (0..MOVES).map(|done| done * PEERS) {
        cluster.move_under_load(first).await;
        if all_clusters().await.is_leader() {
            sleep(LINGER).await;
            (first..first + PEERS).for_each(|number| nodes.signal(number, "-KILL"));
        }
        all_clusters().await;
        cluster.check_busy_clients().await;
    }
    cluster.check_all_clients().await;
}

#[test]
fn clients_outlive_a_leader_whose_followers_were_replaced() {
    let mut nodes = start(2 * PEERS - 1);
    nodes.provide_compiled(KV);
    runtime().block_on(async {
        let mut cluster = Cluster::create(&nodes, KV, Order::Last).await;
        let (old, new) = cluster.peers.split_at(PEERS);
        let leader = cluster.admin.get_conf(&old[0], MAX_WAIT).await.unwrap().leader;
        let members = [new, std::slice::from_ref(&leader)].concat();
        cluster.admin.set_new_conf(&leader, &members, old, MAX_WORK).await.unwrap();
        sleep(LINGER).await;

        // The leader never leaves, so its node redirects nobody.
        (0..PEERS).for_each(|number| assert!(nodes.terminate(number)));
        // The runtime was blocked, and a plain write cannot be retried on a connection that has ended meanwhile.
        assert_eq!(cluster.counters.read(&cluster.busy_light, "light").await, 0);
        cluster.check_busy_clients().await;
        cluster.check_all_clients().await;
    });
}

/// Starts nodes that hold no election merely because the machine is busy: that would leave a plain write unknown.
fn start(count: usize) -> Nodes {
    let mut nodes = Nodes::prepare(count);
    (0..count).for_each(|number| nodes.start_node_with(number, "election_timeout_ms = 5000"));
    nodes
}

/// A cluster and its clients. Each has its own `Client`, so that it cannot learn the members from another.
struct Cluster {
    name: String,
    order: Order,
    /// Its past, present and future peers.
    peers: Vec<PeerId>,
    admin: Client,
    counters: Counters,
    busy: LockHolder,
    idle: [LockHolder; 2],
    busy_light: LightSession,
    /// These share a `Client`, but each has its own list.
    idle_light: Vec<LightSession>,
    live: Option<Live>,
    /// The number of writes of each busy client.
    written: Cell<u64>,
}

impl Cluster {
    async fn create(nodes: &Nodes, component: &'static [u8], order: Order) -> Self {
        let is_service = component == LEDGER;
        let name = format!("{}-{order:?}", if is_service { "ledger" } else { "kv" }).to_lowercase();
        let peers = nodes.peers(&name);
        let first = &peers[..PEERS];
        let admin = nodes.client();
        admin.create(NewCluster::new(first.to_vec(), component.into())).await.expect(&name);

        let light = || LightSession::with_options(nodes.client(), first.to_vec(), options());
        let (counters, live) = if is_service {
            let service = Service::new(light()).await.expect(&name);
            let live = service.live("balance", &json!(["light"])).await.expect(&name);
            (Counters::Ledger(service), Some(live))
        } else {
            (Counters::Kv, None)
        };
        let busy = LockHolder::connect(nodes, first, &counters, "busy").await;
        let idle = [
            LockHolder::connect(nodes, first, &counters, "idle").await,
            LockHolder::connect(nodes, &first[..1], &counters, "given one peer").await,
        ];
        let busy_light = light();
        let client = nodes.client();
        let with_list =
            |repeats| LightSession::with_options(client.clone(), vec![first[0].clone(); repeats], options());
        let idle_light: Vec<_> = (1..=LISTS).map(with_list).collect();
        counters.read(&idle_light[0], "light").await;
        Self { name, order, peers, admin, counters, busy, idle, busy_light, idle_light, live, written: Cell::new(0) }
    }

    /// Moves the cluster from the three nodes that start at `first` to the next three.
    async fn move_under_load(&self, first: usize) {
        let has_moved = Cell::new(false);
        let change = async {
            let (old, new) = self.peers[first..first + 2 * PEERS].split_at(PEERS);
            self.replace_peers(old, new).await;
            has_moved.set(true);
        };
        let load = async {
            while !has_moved.get() {
                self.write().await;
                sleep(PACE).await;
            }
        };
        tokio::join!(change, load);
    }

    async fn replace_peers(&self, old: &[PeerId], new: &[PeerId]) {
        let leader = self.admin.get_conf(&old[0], MAX_WAIT).await.expect(&self.name).leader;
        let (leader_position, first_step) = match self.order {
            Order::First => (0, 1),
            Order::Second => (1, 1),
            Order::Last => (2, 1),
            Order::WithFollowers => (0, PEERS),
        };
        let mut leaving: Vec<_> = old.iter().filter(|peer| **peer != leader).cloned().collect();
        leaving.insert(leader_position, leader);

        let mut members = old.to_vec();
        for moved in first_step..=PEERS {
            let next = [&new[..moved], &leaving[moved..]].concat();
            // Administrative calls follow the cluster too, so they always name an original peer.
            self.admin.set_new_conf(&self.peers[0], &next, &members, MAX_WORK).await.expect(&self.name);
            members = next;
        }
    }

    /// Writes once with each busy client. The light session uses no request ID, and must still learn the outcome.
    async fn write(&self) {
        let count = self.written.get();
        let (in_session, plain) = tokio::join!(
            self.busy.session.write(self.counters.increment("session", count)),
            self.busy_light.write(self.counters.increment("light", count)),
        );
        self.counters.check_increment(&in_session.expect(&self.name).reply);
        self.counters.check_increment(&plain.expect(&self.name).reply);
        self.written.set(count + 1);
    }

    async fn check_busy_clients(&mut self) {
        self.write().await;
        let written = self.written.get();
        for key in ["session", "light"] {
            assert_eq!(self.counters.read(&self.busy_light, key).await, written, "{}: {key}", self.name);
        }

        if let Some(live) = &mut self.live {
            while timeout(MAX_WAIT, live.next()).await.expect(&self.name).expect(&self.name).result != written {}
        }
    }

    async fn check_all_clients(self) {
        for session in &self.idle_light {
            assert_eq!(self.counters.read(session, "light").await, self.written.get(), "{}", self.name);
        }
        for holder in self.idle.into_iter().chain([self.busy]) {
            holder.check_and_close(&self.counters, &self.idle_light[0]).await;
        }
    }
}

/// A session that owns an ephemeral counter and watches another counter.
struct LockHolder {
    session: Session,
    notices: Notices,
    lock: String,
    watched_key: String,
    watched: Watched,
}

impl LockHolder {
    async fn connect(nodes: &Nodes, peers: &[PeerId], counters: &Counters, name: &str) -> Self {
        let lock = format!("{}: {name}", peers[0].name());
        let watched_key = format!("{lock}: watched");
        let connect = Session::connect_with(nodes.client(), peers.to_vec(), SESSION_TIMEOUT, options());
        let (session, notices) = connect.await.expect(&lock);
        session.write_ephemeral(counters.increment(&lock, 0)).await.expect(&lock);
        let watched = session.query_watch(counters.query(&watched_key)).await.expect(&lock);
        Self { session, notices, lock, watched_key, watched }
    }

    async fn check_and_close(mut self, counters: &Counters, other: &LightSession) {
        // A new leader that cannot rule out a change may have fired the trigger already.
        other.write(counters.increment(&self.watched_key, 0)).await.expect(&self.lock);
        assert_ne!(self.until_fired().await, TriggerReason::SessionExpired, "{}", self.lock);

        // The client may have received that long ago, so check that notices still arrive.
        self.watched = self.session.query_watch(counters.query(&self.watched_key)).await.expect(&self.lock);
        other.write(counters.increment(&self.watched_key, 1)).await.expect(&self.lock);
        assert_ne!(self.until_fired().await, TriggerReason::SessionExpired, "{}", self.lock);

        assert_eq!(counters.read(other, &self.lock).await, 1, "{}: the lock is lost", self.lock);
        self.session.close().await.expect(&self.lock);
        assert_eq!(counters.read(other, &self.lock).await, 0, "{}: the lock outlives its session", self.lock);
    }

    async fn until_fired(&mut self) -> TriggerReason {
        loop {
            match timeout(MAX_WAIT, self.notices.next()).await {
                Ok(Some(Notice::Fired { trigger, reason })) if trigger == self.watched.trigger => return reason,
                Ok(Some(Notice::Suspended | Notice::Resumed)) => {}
                other => panic!("{}: expected the trigger, but got {other:?}", self.lock),
            }
        }
    }
}

/// Encodes requests for named counters. A repeated increment is a conflict in `kv`, and counts twice in `ledger`.
enum Counters {
    Kv,
    Ledger(Service),
}

impl Counters {
    fn increment(&self, key: &str, from: u64) -> Bytes {
        match self {
            Self::Kv => {
                let expected =
                    if from == 0 { KvExpected::Absent } else { KvExpected::Value(from.to_be_bytes().into()) };
                let new = Some((from + 1).to_be_bytes().into());
                codec::encode(&KvCommand::CompareAndSet { key: key.into(), expected, new }).into()
            }
            Self::Ledger(service) => service.prepare("book", &json!([key, 1])).unwrap().data,
        }
    }

    fn check_increment(&self, reply: &Bytes) {
        if let Self::Kv = self {
            let reply: KvReply = codec::decode(reply).unwrap();
            assert!(matches!(reply, KvReply::Written { .. }), "a write was lost or repeated: {reply:?}");
        }
    }

    fn query(&self, key: &str) -> Bytes {
        match self {
            Self::Kv => codec::encode(&KvQuery::Get { key: key.into() }).into(),
            Self::Ledger(service) => service.prepare("balance", &json!([key])).unwrap().data,
        }
    }

    async fn read(&self, session: &LightSession, key: &str) -> u64 {
        let reply = session.query(self.query(key)).await.expect(key);
        match self {
            Self::Kv => {
                let Ok(KvReply::Entry(entry)) = codec::decode(&reply) else { panic!("{key}: {reply:?}") };
                entry.map_or(0, |entry| u64::from_be_bytes(entry.value.try_into().unwrap()))
            }
            Self::Ledger(service) => service.prepare("balance", &json!([key])).unwrap().read_as(&reply).unwrap(),
        }
    }
}

fn options() -> SessionOptions {
    SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() }
}

//! Raft and transfers on slow links, under simulated time. The link lies between the first node and the two others.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, interval, sleep};

use super::network::{Link, Network};
use super::*;
use crate::codec;
use crate::raft::{self, Config, ConfigValues, Configuration, Envelope, MemStorage, Message, Raft};
use crate::types::{Incarnation, PeerId};

const MEGABYTE: usize = 1_000_000;

/// The tick of a node with the default election timeout.
const TICK: Duration = Duration::from_millis(50);

const LEADER: Incarnation = Incarnation(0);

#[tokio::test(start_paused = true)]
async fn large_entries_among_small_ones_cause_no_election() {
    for link in [Link::NARROW, Link::LOSSY] {
        let nodes = Nodes::new(link, 1);
        let mut cluster = Cluster::start(&nodes).await;
        cluster.propose(MEGABYTE);
        cluster.propose(MEGABYTE);
        for _ in 0..100 {
            cluster.propose(10);
            cluster.tick().await;
        }
        cluster.replicate().await;
        assert_eq!(cluster.leaderless_ticks, 0, "{link:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_entry_is_sent_once_to_a_follower_that_has_missed_it() {
    let nodes = Nodes::new(Link::NARROW, 1);
    let mut cluster = Cluster::start(&nodes).await;
    cluster.propose(MEGABYTE);
    let lost = cluster.peers[0].ready();
    assert_eq!(lost.messages.len(), 1);
    cluster.peers[0].persisted(lost.write.unwrap().token);

    cluster.replicate().await;
    assert_eq!(cluster.sent_bytes / MEGABYTE, 2, "there are two followers");
}

#[tokio::test(start_paused = true)]
async fn a_transfer_beside_heartbeats_causes_no_election() {
    for link in [Link::NARROW, Link::LOSSY] {
        let nodes = Nodes::new(link, 1);
        let mut cluster = Cluster::start(&nodes).await;
        tokio::select! {
            _ = nodes.transfer(3 * MEGABYTE) => {}
            () = cluster.run() => {}
        }
        assert_eq!(cluster.leaderless_ticks, 0, "{link:?}");
        // Heartbeats wait in the same queue as the transfer.
        assert_eq!(nodes.network.overflowed_bytes(), 0, "{link:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_transfer_does_not_mistake_its_own_queue_for_distance() {
    let nodes = Nodes::new(Link::NARROW, 1);
    nodes.transfer(30 * MEGABYTE).await;
    assert_eq!(nodes.network.overflowed_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_adapts_to_a_longer_route() {
    let nodes = Nodes::new(Link::NARROW, 1);
    let reroute = async {
        sleep(Duration::from_secs(2)).await;
        nodes.network.set_link(Link::DISTANT);
    };
    let (took, ()) = tokio::join!(nodes.transfer(6 * MEGABYTE), reroute);
    assert!(took < Duration::from_secs(20), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn random_loss_does_not_make_a_transfer_crawl() {
    let took = Nodes::new(Link::LOSSY, 1).transfer(6 * MEGABYTE).await;
    assert!(took < Duration::from_secs(6), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_transfer_does_not_flood_a_short_queue() {
    let nodes = Nodes::new(Link { max_queue_delay: Duration::from_millis(20), ..Link::NARROW }, 1);
    nodes.transfer(2 * MEGABYTE).await;
    let percent = 100 * nodes.network.overflowed_bytes() / nodes.network.carried_bytes();
    assert!(percent < 10, "{percent}% were dropped");
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_advances_does_not_time_out() {
    Nodes::new(Link { bits_per_second: 100_000, ..Link::NARROW }, 1).transfer(3 * MEGABYTE).await;
}

#[tokio::test(start_paused = true)]
async fn a_link_is_reported_while_it_holds_entries_back() {
    let nodes = Nodes::new(Link::NARROW, 1);
    let link = PeerLink::spawn(nodes.endpoints[0].clone(), nodes.addresses[1].clone());
    link.send(false, vec![0; MEGABYTE].into());
    nodes.frames.lock().await.recv().await.unwrap();
    let slow = link.slow_link().unwrap();
    assert!((200e3..260e3).contains(&slow.bytes_per_second), "{slow:?}");

    sleep(Duration::from_secs(15)).await;
    assert!(link.slow_link().is_none());
}

/// Three endpoints that accept links and uploads.
struct Nodes {
    network: Arc<Network>,
    addresses: [NodeAddr; 3],
    endpoints: [Endpoint; 3],
    /// The frames that arrive on any link.
    frames: tokio::sync::Mutex<mpsc::UnboundedReceiver<Bytes>>,
}

impl Nodes {
    fn new(link: Link, seed: u64) -> Self {
        let ca = authority();
        let address = |port| SocketAddr::new(Endpoint::SIMULATED_HOST, port).to_string().parse().unwrap();
        let addresses: [NodeAddr; 3] = [7400, 7401, 7402].map(address);
        let network = Network::new(socket_addr(&addresses[0]), link, seed);
        let endpoints = addresses.each_ref().map(|node| {
            let credentials = credentials(&ca, &ca.issue_node(node, &[], 1).unwrap());
            Endpoint::simulated(network.bind(socket_addr(node)), credentials, seed)
        });

        let (sender, frames) = mpsc::unbounded_channel();
        for endpoint in &endpoints {
            tokio::spawn(serve(endpoint.clone(), sender.clone()));
        }
        Self { network, addresses, endpoints, frames: frames.into() }
    }

    /// Uploads across the link, checks the progress that the sender claims, and returns how long it took.
    async fn transfer(&self, size_bytes: usize) -> Duration {
        const CHUNK_BYTES: usize = MEGABYTE / 2;
        let start = Instant::now();
        let connection = self.endpoints[0].connect(&self.addresses[1], Protocol::Bulk).await.unwrap();
        let response = start_upload(&connection, &codec::encode(&(size_bytes as u64))).await.unwrap();
        let UploadResponse::Wanted(mut upload) = response else { panic!("the upload was declined") };
        for _ in 0..size_bytes / CHUNK_BYTES {
            assert!(upload.send(vec![0; CHUNK_BYTES].into()).await.unwrap());
            assert!(upload.delivered_bytes() <= self.network.carried_bytes() as u64);
        }
        assert!((1..size_bytes as u64).contains(&upload.delivered_bytes()));
        upload.finish().await.unwrap();
        start.elapsed()
    }
}

async fn serve(endpoint: Endpoint, frames: mpsc::UnboundedSender<Bytes>) {
    while let Some(Incoming { protocol, connection, .. }) = endpoint.accept().await {
        match protocol {
            Protocol::Peer => tokio::spawn(receive_frames(connection, frames.clone())),
            _ => tokio::spawn(receive_upload(connection)),
        };
    }
}

async fn receive_frames(connection: Connection, frames: mpsc::UnboundedSender<Bytes>) {
    let mut receiver = PeerReceiver::accept(connection).await.unwrap();
    while let Ok(frame) = receiver.recv().await {
        // An error means that the test has ended.
        let _ = frames.send(frame);
    }
}

async fn receive_upload(connection: Connection) {
    let offer = accept_upload(connection.accept_bi().await.unwrap()).await.unwrap();
    let size_bytes = codec::decode(&offer.header).unwrap();
    let (mut download, reply) = offer.want(0, size_bytes).await.unwrap();
    while download.next().await.unwrap().is_some() {}
    reply.send(b"").await.unwrap();
    connection.closed().await;
}

/// A peer on each node, with a disk that takes no time. A peer's incarnation is the number of its node.
struct Cluster<'a> {
    nodes: &'a Nodes,
    peers: [Raft; 3],
    links: BTreeMap<(u64, u64), PeerLink>,
    ticks: Interval,
    /// The number of ticks at which any peer did not take the first for its leader.
    leaderless_ticks: u32,
    sent_bytes: usize,
}

impl<'a> Cluster<'a> {
    async fn start(nodes: &'a Nodes) -> Self {
        let members = nodes.addresses.iter().map(|node| PeerId::new("a", node.clone()).unwrap());
        let configuration = Configuration::of((0..).map(Incarnation).zip(members).collect());
        let mut disk = MemStorage::default();
        disk.write(&raft::Write::bootstrap(configuration, 0)).unwrap();
        let config = Config::new(ConfigValues { is_quorum_first: true, ..ConfigValues::default() }).unwrap();
        let peers = [0, 1, 2].map(|id| Raft::new(Incarnation(id), config.clone(), disk.restored(), id));

        let mut links = BTreeMap::new();
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let link = PeerLink::spawn(nodes.endpoints[from].clone(), nodes.addresses[to].clone());
            link.send(true, Bytes::new());
            nodes.frames.lock().await.recv().await.unwrap();
            links.insert((from as u64, to as u64), link);
        }

        let mut cluster = Self { nodes, peers, links, ticks: interval(TICK), leaderless_ticks: 0, sent_bytes: 0 };
        // No peer ticks meanwhile, so the first one wins even if packets are lost.
        cluster.peers[0].campaign_if_leaderless();
        for _ in 0..40 {
            cluster.deliver_until_tick().await;
        }
        assert!(cluster.peers[0].is_leader());
        cluster.replicate().await;
        cluster
    }

    fn propose(&mut self, bytes: usize) {
        self.peers[0].propose(vec![vec![0; bytes].into()], 0).expect("the first peer still leads");
    }

    /// Runs until all peers have committed the first one's log.
    async fn replicate(&mut self) {
        let start = Instant::now();
        while self.peers.iter().any(|peer| peer.commit() < self.peers[0].last_index()) {
            assert!(start.elapsed() < Duration::from_secs(180), "the followers do not catch up");
            self.tick().await;
        }
    }

    async fn run(&mut self) {
        loop {
            self.tick().await;
        }
    }

    async fn tick(&mut self) {
        self.deliver_until_tick().await;
        self.peers.iter_mut().for_each(|peer| peer.tick(0));
        self.leaderless_ticks += u32::from(self.peers.iter().any(|peer| peer.leader() != Some(LEADER)));
    }

    async fn deliver_until_tick(&mut self) {
        let mut frames = self.nodes.frames.lock().await;
        loop {
            self.send_messages();
            let frame = tokio::select! {
                biased;
                frame = frames.recv() => frame.unwrap(),
                _ = self.ticks.tick() => return,
            };
            let envelope: Envelope = codec::decode(&frame).unwrap();
            self.peers[envelope.to.0 as usize].step(envelope, 0);
        }
    }

    fn send_messages(&mut self) {
        while let Some(peer) = self.peers.iter_mut().find(|peer| peer.has_ready()) {
            let ready = peer.ready();
            if let Some(write) = ready.write {
                peer.persisted(write.token);
            }
            for envelope in ready.messages {
                let frame = codec::encode(&envelope);
                self.sent_bytes += frame.len();
                let is_urgent = !matches!(envelope.message, Message::Append { .. });
                self.links[&(envelope.from.0, envelope.to.0)].send(is_urgent, frame.into());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_survives_a_link_that_narrows() {
    let nodes = Nodes::new(Link::DISTANT, 1);
    let narrow = async {
        while nodes.network.carried_bytes() < 3 * MEGABYTE {
            sleep(TICK).await;
        }
        nodes.network.set_link(Link { bits_per_second: 200_000, ..Link::DISTANT });
    };
    tokio::join!(nodes.transfer(8 * MEGABYTE), narrow);
}

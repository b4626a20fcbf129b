//! Measures a cluster's write latency while hostile clients, with and without valid certificates, attack its nodes.

use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};
use zraft::client::KvQuery;
use zraft::codec;
use zraft::protocol::{MAX_FRAME_BYTES, Request};
use zraft::transport::{Credentials, Endpoint, FrameWriter, Protocol, TlsFiles};
use zraft::types::NodeAddr;
use zraft_test_support::judge::{judge, median};

use crate::harness::{Nodes, runtime};
use crate::load::{self, Latencies, Puts};

const NODES: usize = 3;
const KEYS: usize = 1000;
const VALUE_BYTES: usize = 64;
/// The writes per second to the measured cluster, and the duration of a round.
const RATE: u32 = 200;
const TURN: Duration = Duration::from_secs(8);
/// The number of rounds per case. The median is used, so a single stall of the machine does not affect the result.
const TURNS: usize = 3;

/// The highest nice value.
const LOWEST_PRIORITY: i32 = 19;

/// Maximum factor by which the p99 write latency may grow.
const MOST_OF_ALONE: f64 = 2.0;

/// The attacks per second on each node. The attackers run on the same CPUs as the nodes.
const DATAGRAMS: u32 = 2_000;
const RECONNECTS: u32 = 20;
const UNREAD: u32 = 20;
/// The number of concurrent unfinished requests on each node.
const UNFINISHED: usize = 500;
/// The usual size of a QUIC client's first datagram.
const DATAGRAM_BYTES: usize = 1200;
/// The size of each reply that is not read.
const REPLY_BYTES: usize = 256 << 10;

const CASES: [(&str, Case); 5] = [
    ("garbage", Case::Garbage),
    ("forged handshakes", Case::Forged),
    ("reconnects", Case::Reconnects),
    ("unfinished", Case::Unfinished),
    ("unread replies", Case::Unread),
];

#[derive(Clone, Copy)]
enum Case {
    /// Datagrams that are not QUIC packets.
    Garbage,
    /// Initial packets, each for a new connection that never continues.
    Forged,
    /// Complete handshakes, one after another.
    Reconnects,
    /// Frames that stop in the middle.
    Unfinished,
    /// Queries whose replies are not read.
    Unread,
}

/// Measures the cases whose names begin with `kind`, prints the results, and returns whether the target is met.
pub fn measure(dir: &Path, kind: &str) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    (0..NODES).for_each(|number| nodes.start_node(number));
    nodes.create("kv", "kv", &[]);
    nodes.create("other", "kv", &[]);
    nodes.run_ok(&["cert", "client", "mallory"]);
    println!(
        "{NODES} nodes, puts of {VALUE_BYTES} bytes, {RATE} a second, {} s each, the median of {TURNS} turns; \
         on each node {DATAGRAMS} datagrams, {RECONNECTS} handshakes or {UNREAD} unread replies of \
         {REPLY_BYTES} bytes a second, {UNFINISHED} unfinished requests at a time\n",
        TURN.as_secs()
    );
    runtime().block_on(async {
        load::kv(&nodes, "other").put("large", vec![7; REPLY_BYTES]).await.unwrap();
        let puts = Puts::new(load::kv(&nodes, "kv"), KEYS, VALUE_BYTES);
        // The first writes wait for the first election.
        puts.at_rate(RATE, sleep(TURN / 4)).await;
        println!(
            "{:<18}| alone: p50  p99  worst, ms | beside: p50  p99  worst, ms | p99 beside/alone | attacks on a node, a second",
            "the clients"
        );
        let mut worst = 0.0f64;
        for (name, case) in CASES.into_iter().filter(|(name, _)| name.starts_with(kind)) {
            let mut ratios = Vec::new();
            for _ in 0..TURNS {
                // Measure the baseline right before each attack, while the machine's speed is about the same.
                let alone = puts.at_rate(RATE, sleep(TURN)).await;
                let hostile = Hostile::start(&nodes, case);
                let beside = puts.at_rate(RATE, sleep(TURN)).await;
                let per_second = hostile.attacks.load(Ordering::Relaxed) / (NODES as u64 * TURN.as_secs());
                drop(hostile);
                let ratio = beside.percentile(99) / alone.percentile(99);
                println!("{name:<18}| {} | {} | {ratio:>16.2} | {per_second:>24}", figures(&alone), figures(&beside));
                ratios.push(ratio);
            }
            worst = worst.max(median(ratios));
        }
        println!();
        judge("p99 beside the worst clients / alone: at most 2", worst, "", worst <= MOST_OF_ALONE)
    })
}

/// Counts attacks: datagrams, handshakes, requests or replies.
type AttackCount = Arc<AtomicU64>;

/// Runs hostile clients on a dedicated thread until it is dropped.
///
/// The thread has the lowest priority. Real attackers would run on other machines, so only the work that they cause on
/// the nodes should count.
struct Hostile {
    is_dropped: Arc<AtomicBool>,
    /// The number of attacks so far, in the unit of the case.
    attacks: AttackCount,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Hostile {
    fn start(nodes: &Nodes, case: Case) -> Self {
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "mallory")).unwrap();
        let addresses: Vec<_> = (0..NODES).map(|number| nodes.address(number).clone()).collect();
        let is_dropped = Arc::new(AtomicBool::new(false));
        let attacks = AttackCount::default();
        let (is_over, counter) = (Arc::clone(&is_dropped), Arc::clone(&attacks));
        let thread = std::thread::spawn(move || {
            // On Linux this sets the priority of the calling thread only.
            rustix::process::setpriority_process(None, LOWEST_PRIORITY).unwrap();
            runtime().block_on(async {
                let mut clients = JoinSet::new();
                for node in addresses {
                    clients.spawn(attack(case, credentials.clone(), node, Arc::clone(&counter)));
                }
                while !is_over.load(Ordering::Relaxed) {
                    sleep(Duration::from_millis(20)).await;
                }
            });
        });
        Self { is_dropped, attacks, thread: Some(thread) }
    }
}

impl Drop for Hostile {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
        // If the thread panicked, the panic has already been printed.
        self.thread.take().map(std::thread::JoinHandle::join);
    }
}

async fn attack(case: Case, credentials: Credentials, node: NodeAddr, attacks: AttackCount) {
    match case {
        Case::Garbage => datagrams(&node, &attacks, |number| vec![number as u8; DATAGRAM_BYTES]).await,
        Case::Forged => datagrams(&node, &attacks, first_packet).await,
        Case::Reconnects => reconnect(credentials, &node, &attacks).await,
        Case::Unfinished => leave_unfinished(credentials, &node, &attacks).await,
        Case::Unread => leave_unread(credentials, &node, &attacks).await,
    }
}

async fn datagrams(node: &NodeAddr, attacks: &AtomicU64, make: impl Fn(u64) -> Vec<u8>) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(node.as_str()).unwrap();
    let mut pace = pace(DATAGRAMS);
    for number in 0.. {
        pace.tick().await;
        // A datagram that does not fit the node's socket buffer is lost.
        let _ = socket.send(&make(number));
        attacks.fetch_add(1, Ordering::Relaxed);
    }
}

/// Builds an Initial packet (RFC 9000 section 17.2.2) with a new connection ID and junk content.
fn first_packet(number: u64) -> Vec<u8> {
    let mut packet = vec![0xc3, 0, 0, 0, 1, 8];
    packet.extend_from_slice(&number.to_be_bytes());
    // An empty source connection ID, no token, and the length of the rest.
    packet.extend_from_slice(&[0, 0]);
    let rest = DATAGRAM_BYTES - packet.len() - 2;
    packet.extend_from_slice(&(0x4000 | rest as u16).to_be_bytes());
    packet.resize(DATAGRAM_BYTES, number as u8);
    packet
}

async fn reconnect(credentials: Credentials, node: &NodeAddr, attacks: &AtomicU64) {
    let endpoint = Endpoint::client(credentials).unwrap();
    let mut pace = pace(RECONNECTS);
    loop {
        pace.tick().await;
        // The node's limits might make it refuse the connection.
        let _ = endpoint.connect(node, Protocol::Client).await;
        attacks.fetch_add(1, Ordering::Relaxed);
    }
}

async fn leave_unfinished(credentials: Credentials, node: &NodeAddr, attacks: &AtomicU64) {
    let endpoint = Endpoint::client(credentials).unwrap();
    loop {
        let Ok(connection) = endpoint.connect(node, Protocol::Client).await else { continue };
        let mut begun = Vec::new();
        for _ in 0..UNFINISHED {
            let Ok((mut send, recv)) = connection.open_bi().await else { break };
            let size = 1_000_000_u32;
            // The node might have already refused the request.
            let _ = send.write_all(&size.to_le_bytes()).await;
            let _ = send.write_all(&[0; 1000]).await;
            begun.push((send, recv));
            attacks.fetch_add(1, Ordering::Relaxed);
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn leave_unread(credentials: Credentials, node: &NodeAddr, attacks: &AtomicU64) {
    let endpoint = Endpoint::client(credentials).unwrap();
    let Ok(connection) = endpoint.connect(node, Protocol::Client).await else { return };
    let request: Bytes = codec::encode(&KvQuery::Get { key: b"large".to_vec() }).into();
    let ask = codec::encode(&Request::Query { peer: "other".to_owned(), request, timeout_ms: 10_000 });
    let (mut pace, mut unread) = (pace(UNREAD), Vec::new());
    loop {
        pace.tick().await;
        let Ok((send, recv)) = connection.open_bi().await else { return };
        let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
        let _ = writer.write(&ask).await;
        unread.push((writer, recv));
        attacks.fetch_add(1, Ordering::Relaxed);
    }
}

fn pace(per_second: u32) -> tokio::time::Interval {
    let mut pace = interval(Duration::from_secs(1) / per_second);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

fn figures(latencies: &Latencies) -> String {
    let [half, most, all] = [50, 99, 100].map(|percent| latencies.percentile(percent));
    format!("{half:>10.2} {most:>6.2} {all:>8.2}")
}

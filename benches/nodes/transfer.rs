//! Measures snapshot transfers: their rate compared with plain TCP from file to file on the same disk, and their effect
//! on write latency at the default rate limit.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use zraft::machine::Machine;
use zraft_test_support::judge::{judge, median};
use zraft_test_support::usage::Process;

use crate::harness::{Nodes, bulky, runtime, until};
use crate::load::{self, Puts};

const NODES: usize = 3;
/// The number of the node that receives snapshots.
const BEHIND: usize = 2;
const NAME: &str = "bulky";
const EVERY: u64 = 20;
const ROUNDS: usize = 3;
const LOOK: Duration = Duration::from_millis(100);
const GIVE_UP_AFTER: Duration = Duration::from_secs(300);
/// The name of the thread that sends and receives snapshots.
const TRANSFER_THREAD: &str = "zraft-transfer";

/// Minimum transfer rate, as a fraction of the rate of plain TCP.
const LEAST_OF_PLAIN: f64 = 0.6;

/// Writes per second, and how long they are measured without a transfer.
const RATE: u32 = 500;
const KEYS: usize = 1000;
const VALUE_BYTES: usize = 128;
const WITHOUT: Duration = Duration::from_secs(10);
/// Maximum factor by which the p99 write latency may grow.
const MOST_OF_QUIET: f64 = 2.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, megabytes: usize) -> bool {
    let mut scenario = Scenario::begin(dir, megabytes);
    println!("{megabytes} MB, from file to file on one disk, durable at the end, {ROUNDS} times by turns; MB/s");
    let (mut plain, mut sent) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        plain.push(plain_rate(dir, megabytes));
        sent.push(scenario.snapshot_rate("snapshot_bytes_per_second = 0"));
        println!("plain TCP {:>8.0}    snapshot {:>8.0}", plain[plain.len() - 1], sent[sent.len() - 1]);
    }
    let share = median(sent) / median(plain);
    let is_fast =
        judge("rate of a snapshot over mutual TLS / plain TCP: at least 0.6", share, "", share >= LEAST_OF_PLAIN);
    scenario.writes_beside() && is_fast
}

/// Measures the rate at which the kernel copies a file to a socket, and from the socket to another file.
fn plain_rate(dir: &Path, megabytes: usize) -> f64 {
    let (from, to) = (dir.join("plain"), dir.join("plain-copy"));
    let mut file = File::create(&from).unwrap();
    (0..megabytes).for_each(|_| file.write_all(&[7; 1_000_000]).unwrap());
    file.sync_all().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let begun = Instant::now();
    let sending = std::thread::spawn(move || {
        let copied = io::copy(&mut File::open(from).unwrap(), &mut TcpStream::connect(address).unwrap()).unwrap();
        assert_eq!(copied, megabytes as u64 * 1_000_000);
    });
    let mut copy = File::create(&to).unwrap();
    io::copy(&mut listener.accept().unwrap().0, &mut copy).unwrap();
    copy.sync_all().unwrap();
    let seconds = begun.elapsed().as_secs_f64();
    sending.join().unwrap();
    std::fs::remove_file(dir.join("plain")).unwrap();
    std::fs::remove_file(to).unwrap();
    megabytes as f64 / seconds
}

struct Scenario {
    nodes: Nodes,
    received: usize,
}

impl Scenario {
    fn begin(dir: &Path, megabytes: usize) -> Self {
        let mut nodes = Nodes::prepare(NODES);
        nodes.keep_data_in(dir);
        (0..NODES).for_each(|number| nodes.start_node_with(number, "snapshot_bytes_per_second = 0"));
        let component = dir.join("bulky.wasm");
        std::fs::write(&component, bulky(megabytes, Machine::MAX_CHUNK_BYTES)).unwrap();
        let every = EVERY.to_string();
        let options = ["--max-log-count", &every, "--min-log-percent", "0", "--kept-log-count", "0"];
        nodes.create(NAME, component.to_str().unwrap(), &options);
        nodes.create("kv", "kv", &[]);
        Self { nodes, received: 0 }
    }

    /// Kills a node, and writes until it needs a snapshot. Returns once the others have finished writing theirs.
    fn fall_behind(&mut self) {
        self.nodes.kill(BEHIND);
        let peers = self.nodes.peers(NAME);
        let number_of = |peer: usize, key: &str| {
            self.nodes.status(&peers[peer]).and_then(|status| status[key].as_u64()).unwrap_or_default()
        };
        let (last, deadline) = (number_of(0, "last"), Instant::now() + GIVE_UP_AFTER);
        // Write no more than necessary, since each new snapshot takes time.
        while (0..BEHIND).any(|peer| number_of(peer, "first") <= last) {
            let before: [u64; BEHIND] = std::array::from_fn(|peer| number_of(peer, "snapshot"));
            (0..EVERY).for_each(|_| drop(self.nodes.zraft(&["write", &peers[0].to_string(), "x"])));
            while (0..BEHIND).any(|peer| number_of(peer, "snapshot") <= before[peer]) {
                assert!(Instant::now() < deadline, "no snapshots were made");
                std::thread::sleep(5 * LOOK);
            }
        }
        let busy = |number: usize| Process(self.nodes.process_id(number)).time_of("zraft-snapshot");
        let mut before = [Duration::MAX; BEHIND];
        while before.iter().enumerate().any(|(number, time)| *time != busy(number)) {
            before = std::array::from_fn(busy);
            std::thread::sleep(20 * LOOK);
        }
    }

    /// Parses the node's log for the rates of all received snapshots, in MB/s.
    fn rates(&self) -> Vec<f64> {
        let log = self.nodes.log(BEHIND);
        let lines = log.lines().filter(|line| line.contains("a snapshot was received"));
        let rate = |line: &str| line.split("mb_per_second=").nth(1)?.split_whitespace().next()?.parse().ok();
        lines.map(|line| rate(line).expect("the log line has a rate")).collect()
    }

    fn snapshot_rate(&mut self, settings: &str) -> f64 {
        self.fall_behind();
        self.nodes.start_node_with(BEHIND, settings);
        self.until_received();
        let cpu_time = Process(self.nodes.process_id(BEHIND)).time_of(TRANSFER_THREAD);
        println!("CPU time of the thread that received: {cpu_time:.2?}");
        self.rates().pop().expect("one was received")
    }

    /// Waits for the log line of a received snapshot. Polling the node's status would cost it CPU time.
    fn until_received(&mut self) {
        let deadline = Instant::now() + GIVE_UP_AFTER;
        while self.rates().len() == self.received {
            assert!(Instant::now() < deadline, "no snapshot was received");
            std::thread::sleep(LOOK);
        }
        self.received = self.rates().len();
    }

    /// Measures writes to another cluster on the same nodes, without a transfer and during one at the default rate.
    fn writes_beside(&mut self) -> bool {
        for number in 0..BEHIND {
            self.nodes.kill(number);
            self.nodes.start_node_with(number, "");
        }
        self.fall_behind();
        let quiet = runtime().block_on(async {
            let puts = Puts::new(load::kv(&self.nodes, "kv"), KEYS, VALUE_BYTES);
            puts.at_rate(RATE, tokio::time::sleep(WITHOUT)).await
        });
        println!("\n{RATE} writes a second, quiet:    {quiet}");
        self.nodes.start_node_with(BEHIND, "");
        let beside = runtime().block_on(async {
            let puts = Puts::new(load::kv(&self.nodes, "kv"), KEYS, VALUE_BYTES);
            let received = async {
                while self.rates().len() == self.received {
                    tokio::time::sleep(LOOK).await;
                }
            };
            puts.at_rate(RATE, received).await
        });
        println!("while a snapshot is sent:          {beside}");
        let rate = self.rates().pop().expect("one was received");
        println!("at {rate:.0} MB/s");
        until("all is well", || self.nodes.zraft(&["status", self.nodes.address(BEHIND).as_str()]).status.success());
        let slower = beside.percentile(99) / quiet.percentile(99);
        judge("p99 of writes during a transfer / without: at most 2", slower, "", slower <= MOST_OF_QUIET)
    }
}

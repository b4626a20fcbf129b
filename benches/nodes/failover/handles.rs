//! Measures how long each single fault leaves the handles of `zraft::connect` without writes, and without reads.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, JsonApi};
use zraft_test_support::judge::{judge, median};

use super::faults::{Fault, Victim};
use super::{NODES, RATE, until_caught_up};
use crate::harness::{Nodes, runtime};
use crate::load::{at_rate, start_with_defaults};

const NAME: &str = "counter";

/// The name of the last row, which is no single fault.
const RESTART: &str = "restart-without-one";

/// How long the calls run before a fault. A leader has then had its first answers.
const LEAD_TIME: Duration = Duration::from_secs(1);

/// How long a fault lasts. A gap that reaches its end is far above the target.
const FAULT_TIME: Duration = Duration::from_millis(1500);

/// A handle reads at any one node. With this many, the victim has a reader in seven rounds of eight.
const READERS: usize = 5;

const MAX_GAP_MS: f64 = 1000.0;

/// The longest times without an answer, in milliseconds.
struct Gaps {
    writes: f64,
    reads: f64,
}

/// Runs the rows whose names contain `filter`, prints them, and returns whether the target is met.
pub fn measure(nodes: &mut Nodes, rounds: usize, filter: &str) -> bool {
    nodes.create(NAME, "counter", &[]);
    println!("\n{:<28}{:>22}{:>22}", "ms without an answer", "writes: median, worst", "reads: median, worst");

    let mut worst: f64 = 0.0;
    for (victim, fault) in Victim::ALL.into_iter().flat_map(|victim| Fault::ALL.map(|fault| (victim, fault))) {
        let name = format!("{}-{}", victim.name(), fault.name());
        if !name.contains(filter) {
            continue;
        }

        let all: Vec<_> = (0..rounds).map(|round| run_round(nodes, victim, fault, round)).collect();
        print!("{name:<28}");
        for gaps in [Vec::from_iter(all.iter().map(|gaps| gaps.writes)), all.iter().map(|gaps| gaps.reads).collect()] {
            let longest = gaps.iter().copied().fold(0.0, f64::max);
            print!("{:>15.0}{longest:>7.0}", median(gaps));
            worst = worst.max(longest);
        }
        println!();
    }
    if RESTART.contains(filter) {
        measure_restart(nodes, rounds);
    }
    judge("the worst single fault: at most 1,000 ms", worst, " ms", worst <= MAX_GAP_MS)
}

fn run_round(nodes: &mut Nodes, victim: Victim, fault: Fault, round: usize) -> Gaps {
    let leader = nodes.leader(NAME);
    let node = match victim {
        Victim::Leader => leader,
        // Only one of the followers is in the leader's usual quorum.
        Victim::Follower => (leader + 1 + round % 2) % NODES,
    };

    let writer = Caller::start(nodes, Call::Write);
    let readers: Vec<_> = (0..READERS).map(|_| Caller::start(nodes, Call::Read)).collect();
    sleep(LEAD_TIME);

    let began = Instant::now();
    let ended = fault.inflict(nodes, node, || {
        sleep(FAULT_TIME);
        Instant::now()
    });
    let reads = readers.into_iter().map(|reader| reader.longest_gap_ms(began, ended)).fold(0.0, f64::max);
    let gaps = Gaps { writes: writer.longest_gap_ms(began, ended), reads };
    until_caught_up(nodes, NAME);
    gaps
}

/// Measures how long a new program waits for its first write after all nodes were killed, and all but one start again.
fn measure_restart(nodes: &mut Nodes, rounds: usize) {
    let mut waits = Vec::new();
    for round in 0..rounds {
        (0..NODES).for_each(|number| nodes.kill(number));
        let dead = round % NODES;
        let began = Instant::now();
        (0..NODES).filter(|number| *number != dead).for_each(|number| start_with_defaults(nodes, number));
        let writer = Caller::start(nodes, Call::Write);
        waits.push(began.elapsed().as_secs_f64() * 1e3);
        writer.stop();

        start_with_defaults(nodes, dead);
        until_caught_up(nodes, NAME);
    }

    let worst = waits.iter().copied().fold(0.0, f64::max);
    println!("{RESTART:<28}{:>15.0}{worst:>7.0}", median(waits));
}

#[derive(Clone, Copy)]
enum Call {
    Write,
    Read,
}

/// A program with its own connections, which begins calls at a steady rate.
struct Caller {
    stop: oneshot::Sender<()>,
    /// Returns when each call has succeeded.
    thread: std::thread::JoinHandle<Vec<Instant>>,
}

impl Caller {
    /// Returns once the first call has succeeded.
    fn start(nodes: &Nodes, call: Call) -> Self {
        let addresses = nodes.address_list();
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
        let (stop, stopped) = oneshot::channel();
        let (ready, is_ready) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            runtime().block_on(async {
                let zraft = zraft::connect(addresses, credentials).await.unwrap();
                let counter: Cluster<JsonApi<i64, (), i64>> = zraft.cluster(NAME).await.unwrap();
                let answers = Rc::new(RefCell::new(Vec::new()));
                let recorded = Rc::clone(&answers);
                let send = async move || {
                    let result = match call {
                        Call::Write => counter.write(&1).await,
                        Call::Read => counter.read(&()).await,
                    };
                    result.expect("a single fault fails no call");
                    recorded.borrow_mut().push(Instant::now());
                };

                send().await;
                ready.send(()).unwrap();
                at_rate(RATE, send, async { drop(stopped.await) }).await;
                answers.take()
            })
        });
        is_ready.recv().unwrap();
        Self { stop, thread }
    }

    /// Stops the calls, and returns when each has succeeded.
    fn stop(self) -> Vec<Instant> {
        drop(self.stop);
        self.thread.join().unwrap()
    }

    /// Stops the calls, and returns the longest time without an answer between two instants.
    fn longest_gap_ms(self, began: Instant, ended: Instant) -> f64 {
        let answers = self.stop().into_iter().filter(|at| (began..ended).contains(at));
        let times: Vec<_> = [began].into_iter().chain(answers).chain([ended]).collect();
        times.windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64() * 1e3).fold(0.0, f64::max)
    }
}

//! Seeded runs of the [workload](super::workload), under failovers, moves, slow links and dropped futures.
//!
//! ```text
//! CLIENT_SIM_FROM=0 CLIENT_SIM_SEEDS=2000 cargo test --lib client::tests::simulation -- --nocapture
//! ```

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::time::sleep;

use super::cluster::Work;
use super::network::Link;
use super::testbed::{NODES, NodeFault, Testbed, simulate};
use super::workload::{Event, LargeCall, SHORT_SESSION_TIMEOUT, Workload};

/// The number of seeds in `cargo test`. Each kind of event must occur in a run of at least as many.
const SAMPLE: u64 = 32;

/// The bandwidths of narrow links. The client sees progress only in whole fragments of 16 KiB. Below this, the losses
/// at a full router can delay one for longer than the 2 s of an attempt.
const NARROW_BITS_PER_SECOND: RangeInclusive<u32> = 192_000..=256_000;

/// How long the workload of a seed without faults lasts at least.
const CALM_DURATION: Duration = Duration::from_secs(6);

/// The large call of a seed needs this long to cross a narrow link, which is more than the timeouts for silence.
const LARGE_TRANSFER_SECONDS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Leader(NodeFault),
    /// Any node, which may lead nothing.
    Node(NodeFault),
    /// The clusters have no leader for a while.
    Election,
    /// The clusters move to other nodes.
    Move,
    /// The client is cut off.
    Partition,
    /// The link is narrow and loses datagrams.
    Congestion,
}

const FAULTS: [Fault; 10] = [
    Fault::Leader(NodeFault::Crash),
    Fault::Leader(NodeFault::Freeze),
    Fault::Leader(NodeFault::Hang),
    Fault::Node(NodeFault::Crash),
    Fault::Node(NodeFault::Freeze),
    Fault::Node(NodeFault::Hang),
    Fault::Election,
    Fault::Move,
    Fault::Partition,
    Fault::Congestion,
];

/// What happens in the run of a seed.
#[derive(Debug)]
struct Plan {
    link: Link,
    faults: Vec<Fault>,
    large_call: LargeCall,
    large_bytes: usize,
}

#[test]
fn the_client_keeps_its_promises() {
    let variable = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().expect("a number"));
    let first = variable("CLIENT_SIM_FROM").unwrap_or(0);
    let count = variable("CLIENT_SIM_SEEDS").unwrap_or(SAMPLE);

    let mut faults = BTreeMap::<Fault, u64>::new();
    let mut events = BTreeMap::<Event, u64>::new();
    for seed in first..first + count {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let plan = Plan::new(seed, &mut rng);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            simulate(plan.link, seed, async |testbed| plan.run(testbed, &mut rng).await)
        }));
        let seen = outcome.unwrap_or_else(|panic| {
            eprintln!("seed {seed} failed with {plan:?}; to repeat it:");
            eprintln!("CLIENT_SIM_FROM={seed} CLIENT_SIM_SEEDS=1 cargo test --lib client::tests::simulation");
            resume_unwind(panic)
        });
        plan.faults.iter().for_each(|fault| *faults.entry(*fault).or_default() += 1);
        seen.into_iter().for_each(|event| *events.entry(event).or_default() += 1);
    }

    println!("{count} seeds: {faults:?}, {events:?}");
    if count >= SAMPLE {
        assert_eq!(faults.len(), FAULTS.len(), "a kind of fault has not occurred");
        assert!(Event::ALL.iter().all(|event| events.contains_key(event)), "a kind of event has not occurred");
    }
}

impl Plan {
    /// Every third seed is calm: its link is narrow, and nothing fails. The kinds of large call and the first faults
    /// take turns, so that a small sample has them all.
    fn new(seed: u64, rng: &mut ChaCha8Rng) -> Self {
        let is_calm = seed.is_multiple_of(3);
        let narrow = rng.random_range(NARROW_BITS_PER_SECOND);
        let bits_per_second = if is_calm || rng.random() { narrow } else { Link::NARROW.bits_per_second };
        let round_trip = Duration::from_millis(rng.random_range(90..=140));

        let mut faults = Vec::new();
        if !is_calm {
            faults.push(FAULTS[seed as usize % FAULTS.len()]);
            // Only a partition is sure to end sessions and leases.
            faults.push(if seed % 6 == 1 { Fault::Partition } else { *FAULTS.choose(rng).unwrap() });
        }
        Self {
            link: Link { bits_per_second, round_trip, ..Link::FAST },
            faults,
            large_call: LargeCall::ALL[seed as usize % LargeCall::ALL.len()],
            large_bytes: narrow as usize / 8 * LARGE_TRANSFER_SECONDS,
        }
    }

    async fn run(&self, testbed: Arc<Testbed>, rng: &mut ChaCha8Rng) -> Vec<Event> {
        let is_calm = self.faults.is_empty();
        let workload = Workload::new(Arc::clone(&testbed), is_calm);
        let programs = Arc::clone(&workload).run(self.large_call, self.large_bytes, rng.random());
        let faults = async {
            for fault in &self.faults {
                sleep(Duration::from_millis(rng.random_range(0..1500))).await;
                // The answer to a write is in flight when the fault begins.
                let index = testbed.cluster.get().index();
                testbed.cluster.wait_until(|cluster| cluster.index() > index).await;
                self.inject(*fault, &testbed, rng).await;
            }
            if is_calm {
                sleep(CALM_DURATION).await;
            }
            workload.end_faults();
        };
        let (mut events, ()) = tokio::join!(programs, faults);

        let repeated = &testbed.cluster.get().repeated;
        assert!(!is_calm || repeated.is_empty(), "sent again without a fault: {repeated:?}");
        if repeated.iter().any(|work| matches!(work, Work::Write(_))) {
            events.push(Event::WriteResent);
        }
        events
    }

    /// Causes a fault, and ends it after a while.
    async fn inject(&self, fault: Fault, testbed: &Testbed, rng: &mut ChaCha8Rng) {
        let duration = Duration::from_millis(rng.random_range(100..4000));
        match fault {
            Fault::Leader(fault) => {
                let leader = testbed.cluster.get().leader.unwrap();
                fail_node(testbed, leader, fault, duration, rng).await;
            }
            Fault::Node(fault) => fail_node(testbed, rng.random_range(0..NODES), fault, duration, rng).await,
            Fault::Election => hold_elections(testbed, None, duration, rng).await,
            Fault::Move => {
                for cluster in testbed.clusters() {
                    let mut nodes: Vec<_> = (0..NODES).collect();
                    nodes.shuffle(rng);
                    cluster.update(|cluster| cluster.move_to(nodes[..3].to_vec()));
                }
            }
            Fault::Partition => {
                testbed.client_socket.set_connected(false);
                // It outlasts the sessions, and sometimes the connections.
                sleep(SHORT_SESSION_TIMEOUT + 2 * duration).await;
                testbed.client_socket.set_connected(true);
            }
            Fault::Congestion => {
                testbed.network.set_link(Link { bits_per_second: 128_000, loss_interval: Some(10), ..self.link });
                sleep(duration).await;
                testbed.network.set_link(self.link);
            }
        }
    }
}

async fn fail_node(testbed: &Testbed, node: usize, fault: NodeFault, duration: Duration, rng: &mut ChaCha8Rng) {
    testbed.fail(node, fault);
    // The followers need some time to notice, and then to elect another leader.
    sleep(duration / 8).await;
    hold_elections(testbed, Some(node), duration / 8, rng).await;
    sleep(duration * 3 / 4).await;
    testbed.recover(node);
}

/// Replaces the leaders on a node that has failed, or else all leaders. Their clusters have none for `duration`.
async fn hold_elections(testbed: &Testbed, failed: Option<usize>, duration: Duration, rng: &mut ChaCha8Rng) {
    let mut clusters = testbed.clusters().to_vec();
    clusters.retain(|cluster| failed.is_none() || cluster.get().leader == failed);
    for cluster in &clusters {
        cluster.update(|cluster| cluster.elect(None));
    }

    sleep(duration).await;
    for cluster in clusters {
        let mut candidates = cluster.get().members.clone();
        candidates.retain(|member| Some(*member) != failed);
        cluster.update(|cluster| cluster.elect(candidates.choose(rng).copied()));
    }
}

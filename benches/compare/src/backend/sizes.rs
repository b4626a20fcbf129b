//! Measures what cheap requests cost as the state grows.
//!
//! Snapshots make most of the difference, and a large state has few. So a period does not end at a fixed time, as the
//! load generator's do, but when all peers have finished a number of snapshots.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use zraft::client::Client;
use zraft::load::{LoadClient as _, Service as _};
use zraft::types::Index;
use zraft_test_support::judge::judge;
use zraft_test_support::waiting::runtime;

use super::cluster::{Accounts, Teller};
use super::{READS_PERCENT, transfers};
use crate::comparison::System as _;
use crate::period::{Counters, ms};
use crate::processes::RunDir;
use crate::table::{short, with_commas};
use crate::zraft_nodes::Zraft;
use crate::{Arguments, KEYS};

const CLIENTS: u64 = 256;
const SNAPSHOTS_PER_PERIOD: usize = 3;
/// The first snapshots of a cluster are checked against a replay of its log.
const WARM_UP_SNAPSHOTS: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The largest state has a snapshot only after millions of requests, which take minutes on a slow machine.
const MAX_SNAPSHOT_INTERVAL: Duration = Duration::from_mins(15);

/// The number of accounts in the smallest state. All rows but the last use only these, so their requests are the same.
const ACTIVE: u64 = 4_000;
/// The number of accounts in the largest state.
const LARGEST: u64 = 1_360_000;
/// The number of accounts, and how many of them the requests use.
const ROWS: [(u64, u64); 6] =
    [(ACTIVE, ACTIVE), (KEYS, ACTIVE), (100_000, ACTIVE), (600_000, ACTIVE), (LARGEST, ACTIVE), (600_000, 600_000)];
/// The row that the others are compared with, and those with a target.
const BASE_ROW: usize = 1;
const JUDGED_ROWS: [usize; 3] = [2, 3, 4];
const MAX_COST: f64 = 1.15;

/// Spreads consecutive numbers evenly: 2^64 divided by the golden ratio.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The sum of a row's periods. A median would hide the snapshots that are checked against the log.
#[derive(Clone, Copy, Default)]
struct Total {
    requests: u64,
    elapsed: Duration,
    nodes_time_us: f64,
    longest: Duration,
}

/// What the clients of a period share.
#[derive(Default)]
struct Progress {
    requests: Cell<u64>,
    longest: Cell<Duration>,
    has_ended: Cell<bool>,
}

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start_nodes(run_dir, binary, |_, _| String::new());
    let mut clusters: Vec<Accounts> = Vec::new();
    let cluster_of = ROWS.map(|(count, _)| {
        clusters.iter().position(|cluster| cluster.count == count).unwrap_or_else(|| {
            clusters.push(Accounts::create(&zraft, count));
            clusters.len() - 1
        })
    });
    for cluster in &clusters {
        warm_up(cluster);
    }

    let loads: [_; ROWS.len()] = std::array::from_fn(|row| (&clusters[cluster_of[row]], ROWS[row].1));
    let totals = measure(arguments, loads);
    print(&totals, &cluster_of.map(|at| memory_mib(&clusters[at])));
}

/// Prints the ratios of the second build of zraft to the first, with the largest state.
pub fn compare_builds(arguments: &Arguments, name: &str, builds: &[Zraft; 2]) {
    let clusters = builds.each_ref().map(|zraft| Accounts::create(zraft, LARGEST));
    clusters.iter().for_each(warm_up);
    let totals = measure(arguments, clusters.each_ref().map(|cluster| (cluster, ACTIVE)));

    println!("{name}");
    let print_ratio = |what: &str, format: fn(f64) -> String, figure: fn(&Total) -> f64| {
        let [first, second] = totals.each_ref().map(figure);
        println!("  {what}: from {} to {}, times {:.3}", format(first), format(second), second / first);
    };
    print_ratio("per second", with_commas, Total::per_second);
    print_ratio("nodes' µs", short, Total::nodes_us);
    print_ratio("longest request in ms", short, |total| ms(total.longest));
}

fn warm_up(cluster: &Accounts) {
    Total::default().add_period(cluster, ACTIVE, WARM_UP_SNAPSHOTS);
}

/// Runs the periods of these loads in turns. Each load is a cluster, and the number of its accounts that are in use.
fn measure<const N: usize>(arguments: &Arguments, loads: [(&Accounts, u64); N]) -> [Total; N] {
    let mut totals = [Total::default(); N];
    let snapshots = if arguments.quick { 1 } else { SNAPSHOTS_PER_PERIOD };
    for _ in 0..arguments.runs() {
        for (total, (cluster, active)) in totals.iter_mut().zip(loads) {
            total.add_period(cluster, active, snapshots);
        }
    }
    totals
}

fn print(totals: &[Total], memory_mib: &[f64]) {
    let cost = |row: usize| totals[row].nodes_us() / totals[BASE_ROW].nodes_us();

    println!("| accounts | MiB | in use | per second | nodes' µs | times | longest in ms |");
    println!("|--:|--:|--:|--:|--:|--:|--:|");
    for (row, (total, (count, active))) in totals.iter().zip(ROWS).enumerate() {
        let cells = [
            with_commas(count as f64),
            short(memory_mib[row]),
            with_commas(active as f64),
            with_commas(total.per_second()),
            short(total.nodes_us()),
            format!("{:.2}", cost(row)),
            short(ms(total.longest)),
        ];
        println!("| {} |", cells.join(" | "));
    }

    println!();
    for row in JUDGED_ROWS {
        let target = format!("{} accounts cost at most {MAX_COST} times as much as {KEYS}", ROWS[row].0);
        judge(&target, cost(row), "", cost(row) <= MAX_COST);
    }
    println!();
}

impl Total {
    fn per_second(&self) -> f64 {
        self.requests as f64 / self.elapsed.as_secs_f64()
    }

    fn nodes_us(&self) -> f64 {
        self.nodes_time_us / self.requests as f64
    }

    /// The cluster's last period has ended with a snapshot, so this one has whole cycles.
    fn add_period(&mut self, cluster: &Accounts, active: u64, snapshots: usize) {
        runtime().block_on(async {
            let tellers = cluster.service(active, 1).connect(0, CLIENTS as usize).await.expect("it is available");
            let progress = Progress::default();
            let clients = tellers.into_iter().zip(0..).map(|(teller, first)| send(teller, first, active, &progress));

            let (began, before) = (Instant::now(), Counters::read(cluster.nodes()));
            tokio::join!(join_all(clients), async {
                wait_for_snapshots(cluster, snapshots).await;
                progress.has_ended.set(true);
            });

            let requests = progress.requests.get();
            self.nodes_time_us += Counters::read(cluster.nodes()).cost_since(&before, 1).nodes_us;
            self.requests += requests;
            self.elapsed += began.elapsed();
            self.longest = self.longest.max(progress.longest.get());
        });
    }
}

/// Sends one client's requests until the period ends.
async fn send(mut teller: Teller, first: u64, active: u64, progress: &Progress) {
    for number in (first..).step_by(CLIENTS as usize).take_while(|_| !progress.has_ended.get()) {
        let random = number.wrapping_mul(SCATTER);
        let (account, is_read) = ((random >> 32) % active, (random >> 16) % 100 < READS_PERCENT.into());

        let began = Instant::now();
        let answer =
            if is_read { teller.read(account).await } else { teller.write(account, &random.to_be_bytes()).await };
        answer.expect("no request fails");

        progress.requests.set(progress.requests.get() + 1);
        progress.longest.set(progress.longest.get().max(began.elapsed()));
    }
}

async fn wait_for_snapshots(cluster: &Accounts<'_>, count: usize) {
    let client = Client::new(cluster.zraft.credentials.clone()).expect("a client can be made");
    let latest = async || -> Vec<Index> {
        cluster.zraft.statuses(&client, &cluster.name).await.iter().map(|peer| peer.snapshot).collect()
    };

    for _ in 0..count {
        let (before, deadline) = (latest().await, Instant::now() + MAX_SNAPSHOT_INTERVAL);
        while latest().await.iter().zip(&before).any(|(now, before)| now == before) {
            assert!(Instant::now() < deadline, "a peer of {} takes no snapshots", cluster.name);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The size of the accounts in the backend's memory.
fn memory_mib(cluster: &Accounts) -> f64 {
    let reply = runtime().block_on(async { cluster.handle().await?.call(transfers::size_bytes()).await });
    reply.expect("the backend answers") as f64 / f64::from(1 << 20)
}

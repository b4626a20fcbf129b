//! Compares the CPU time of the backend's calls in a node with that of the same code in this process.
//!
//! Both decode the JSON of a call, run it, and encode the reply. The node's figure is all that its threads for
//! components do, so it includes fuel, the copies into and out of the instance, sessions and the hash chain.

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use zraft_backend::typed::Codec;
use zraft_backend::{Apply, Backend as _, Encode as _, Query};
use zraft_test_support::judge::judge;
use zraft_test_support::waiting::runtime;

use super::cluster::{Accounts, Handle, NOTE_BYTES, SLOW_ROUNDS};
use super::transfers;
use crate::comparison::System as _;
use crate::period::{median_of, us};
use crate::processes::RunDir;
use crate::table::short;
use crate::zraft_nodes::{SHARED_ISOLATION, Zraft};
use crate::{Arguments, KEYS};

const CLIENTS: usize = 256;
const PERIOD: Duration = Duration::from_secs(1);
/// A step between accounts that has no factor in common with [`KEYS`].
const STRIDE: u64 = 3_571;

/// How many times as long as natively a transfer may take in a node. The guest's own code takes three and a half times
/// as long, with its fuel checks, and wasmtime's entry into a component adds a whole native transfer. So much less would
/// need another way to meter and to call guests.
const MAX_COST: f64 = 9.0;

#[derive(Clone, Copy)]
enum Call {
    Transfer { from: u32, to: u32 },
    SlowTransfer,
    Money,
}

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start(run_dir, binary, 1, |_, _| SHARED_ISOLATION.to_owned());
    let cluster = Accounts::create(&zraft, KEYS);
    let mut native = Native::default();
    native.run(&Encoded::command(transfers::fill(KEYS as u32, NOTE_BYTES).0));

    let transfer = |to| Call::Transfer { from: (to * STRIDE % KEYS) as u32, to: to as u32 };
    let rows = [
        ("a transfer", (0..KEYS).map(transfer).collect()),
        ("a transfer after arithmetic", vec![Call::SlowTransfer]),
        ("a query that visits every account", vec![Call::Money]),
    ];

    println!("| µs per call | native | in a node | times |\n|---|--:|--:|--:|");
    let [transfer_cost, ..] = rows.map(|(name, calls)| {
        let pairs: Vec<_> = (0..arguments.runs()).map(|_| (native.cost(&calls), cost(&cluster, &calls))).collect();
        let (native_us, node_us) = (median_of(&pairs, |pair| pair.0), median_of(&pairs, |pair| pair.1));
        println!("| {name} | {} | {} | {:.2} |", short(native_us), short(node_us), node_us / native_us);
        node_us / native_us
    });

    println!();
    judge(&format!("a transfer costs at most {MAX_COST} times as much"), transfer_cost, "", transfer_cost <= MAX_COST);
    println!();
}

/// The microseconds of a call in the node.
fn cost(cluster: &Accounts, calls: &[Call]) -> f64 {
    let time = || cluster.nodes()[0].usage().time_of("zraft-guest");
    runtime().block_on(async {
        let handle = cluster.handle().await.expect("the cluster is available");
        let (end, before) = (Instant::now() + PERIOD, time());
        let share = calls.len().div_ceil(CLIENTS);
        let clients = (0..CLIENTS).map(|client| send_until(&handle, calls.iter().cycle().skip(client * share), end));
        let count: usize = join_all(clients).await.into_iter().sum();
        us(time() - before) / count as f64
    })
}

/// Returns the number of calls.
async fn send_until(handle: &Handle, calls: impl Iterator<Item = &Call>, end: Instant) -> usize {
    let mut count = 0;
    for call in calls.take_while(|_| Instant::now() < end) {
        let has_succeeded = match *call {
            Call::Transfer { from, to } => handle.call(transfers::transfer(from, to, 1)).await.is_ok(),
            Call::SlowTransfer => handle.call(transfers::slow_transfer(0, 1, 1, SLOW_ROUNDS)).await.is_ok(),
            Call::Money => handle.call(transfers::money()).await.is_ok(),
        };
        assert!(has_succeeded, "no call fails");
        count += 1;
    }
    count
}

/// A call in JSON.
enum Encoded {
    Command(Vec<u8>),
    Query(Vec<u8>),
}

impl Encoded {
    fn command(message: Result<Vec<u8>, String>) -> Self {
        Self::Command(message.expect("a command is JSON"))
    }
}

impl Call {
    fn encode(&self) -> Encoded {
        match *self {
            Self::Transfer { from, to } => Encoded::command(transfers::transfer(from, to, 1).0),
            Self::SlowTransfer => Encoded::command(transfers::slow_transfer(0, 1, 1, SLOW_ROUNDS).0),
            Self::Money => Encoded::Query(transfers::money().0.expect("a query is JSON")),
        }
    }
}

/// The backend, compiled for this machine.
#[derive(Default)]
struct Native(transfers::Accounts);

impl Native {
    /// The microseconds of a call.
    fn cost(&mut self, calls: &[Call]) -> f64 {
        let calls: Vec<_> = calls.iter().map(Call::encode).collect();
        let (began, mut count) = (Instant::now(), 0);
        while began.elapsed() < PERIOD {
            calls.iter().for_each(|call| self.run(call));
            count += calls.len();
        }
        us(began.elapsed()) / count as f64
    }

    fn run(&mut self, call: &Encoded) {
        let reply = match call {
            Encoded::Command(json) => self.0.apply(json.clone(), black_box(&mut Apply::default())),
            Encoded::Query(json) => self.0.query(json.clone(), black_box(&mut Query::default())),
        };
        black_box(reply.and_then(|reply| Codec::encode(&reply)).expect("no call fails"));
    }
}

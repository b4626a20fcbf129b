//! Compares the CPU time of the backend's calls in a node with that of the same code in this process.
//!
//! Both decode the JSON of a call, run it, and encode the reply. The node's figure is all that its threads for
//! components do, so it includes fuel, the copies into and out of the instance, sessions and the hash chain.

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use zraft_backend::{Apply, Backend as _, Decode as _, Encode as _, Json};
use zraft_test_support::accounts::{Action, Command, Query, View};
use zraft_test_support::waiting::runtime;

use super::cluster::{Accounts, Handle, NOTE_BYTES, SLOW_ROUNDS, transfer};
use crate::comparison::System as _;
use crate::period::{median_of, us};
use crate::processes::RunDir;
use crate::table::short;
use crate::zraft_nodes::{SHARED_ISOLATION, Zraft};
use crate::{Arguments, KEYS};

#[path = "../../../../tests/guests/accounts/src/lib.rs"]
#[allow(dead_code, reason = "only the backend's clients construct messages")]
mod accounts;

const CLIENTS: usize = 256;
const PERIOD: Duration = Duration::from_secs(1);
/// A step between accounts that has no factor in common with [`KEYS`].
const STRIDE: u64 = 3_571;

enum Call {
    Command(Command),
    Query(Query),
}

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start(run_dir, binary, 1, |_, _| SHARED_ISOLATION.to_owned());
    let cluster = Accounts::create(&zraft, KEYS);
    let mut native = Native::default();
    native.run(&Call::Command(Command::new(Action::Fill { accounts: KEYS as u32, note_bytes: NOTE_BYTES })).encode());

    let transfers = (0..KEYS).map(|from| Call::Command(transfer(from * STRIDE % KEYS, from))).collect();
    let rows: [(_, Vec<_>); 3] = [
        ("a transfer", transfers),
        ("a transfer after arithmetic", vec![Call::Command(transfer(0, 1).with_rounds(SLOW_ROUNDS))]),
        ("a query that visits every account", vec![Call::Query(Query::new(View::Summary))]),
    ];

    println!("| µs per call | native | in a node | times |\n|---|--:|--:|--:|");
    for (name, calls) in rows {
        let pairs: Vec<_> = (0..arguments.runs()).map(|_| (native.cost(&calls), cost(&cluster, &calls))).collect();
        let (native_us, node_us) = (median_of(&pairs, |pair| pair.0), median_of(&pairs, |pair| pair.1));
        println!("| {name} | {} | {} | {:.2} |", short(native_us), short(node_us), node_us / native_us);
    }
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
        let reply = match call {
            Call::Command(command) => handle.write(command).await,
            Call::Query(query) => handle.read(query).await,
        };
        reply.expect("no call fails");
        count += 1;
    }
    count
}

/// A call in JSON.
enum Encoded {
    Command(Vec<u8>),
    Query(Vec<u8>),
}

impl Call {
    fn encode(&self) -> Encoded {
        match self {
            Self::Command(command) => Encoded::Command(Json::encode(command).expect("a command is JSON")),
            Self::Query(query) => Encoded::Query(Json::encode(query).expect("a query is JSON")),
        }
    }
}

/// The backend, compiled for this machine.
#[derive(Default)]
struct Native(accounts::Accounts);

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
            Encoded::Command(json) => {
                Json::decode(json.clone()).and_then(|command| self.0.apply(command, black_box(&mut Apply::default())))
            }
            Encoded::Query(json) => Json::decode(json.clone())
                .and_then(|query| self.0.query(query, black_box(&mut zraft_backend::Query::default()))),
        };
        black_box(reply.and_then(|reply| Json::encode(&reply)).expect("no call fails"));
    }
}

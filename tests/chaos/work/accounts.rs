//! An application with its own backend, through `zraft::connect`. Now and then, it sends more costly writes through one
//! handle than the cluster can apply before they time out. Some of its commands and queries panic.

use std::time::Duration;

use rand::RngExt as _;
use tokio::task::JoinSet;
use tokio::time::Instant;
use zraft::{Cluster, ErrorKind, JsonApi};
use zraft_test_support::accounts::{Action, Command, Query, Reply, View, applied};
use zraft_test_support::chaos::check::accounts::CRASHED;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::Target;
use super::outcome::{of_read, of_write};
use super::worker::Worker;

pub const CLUSTER: &str = "accounts";

/// The usual pause between bursts. It leaves most of the CPU time to the other workloads.
pub const BURST_PAUSE_MS: u64 = 12_000;

const ACCOUNTS: u32 = 100;
/// The state takes over 4 MiB, so that leaders keep images. Few long notes make its snapshots cheap.
const NOTE_BYTES: u32 = 44_000;
/// How likely a steady transfer is to be followed by a panicking command, and likewise by a panicking query.
const PANIC_PROBABILITY: f64 = 0.05;
const PACE: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(5);

/// More than a handle has in flight, so that some time out in the client.
const BURST_WRITES: usize = 300;
const BURST_LENGTH: Duration = Duration::from_millis(150);
const BURST_TIMEOUT: Duration = Duration::from_millis(500);

/// The average cost of a write in a burst.
const FIRST_ROUNDS: u64 = 250_000;
const MIN_ROUNDS: u64 = 50_000;
const MAX_ROUNDS: u64 = 8_000_000;

type Accounts = Cluster<JsonApi<Command, Query, Reply>>;

pub async fn run(mut worker: Worker) {
    let Some((patient, hasty)) = until_prepared(&mut worker).await else { return };

    let burst_pause = worker.target().burst_pause;
    let mut rounds = FIRST_ROUNDS;
    let mut next_burst = Instant::now() + burst_pause / 2;
    while !worker.is_stopped() {
        worker.pause(PACE).await;
        until_transferred(&mut worker, &patient).await;
        sometimes_panic(&mut worker, &patient).await;
        if Instant::now() < next_burst || worker.is_stopped() {
            continue;
        }

        let acknowledged = burst(&mut worker, &hasty, rounds).await;
        rounds = next_rounds(rounds, acknowledged);
        next_burst = Instant::now() + burst_pause.mul_f64(worker.rng.random_range(0.5..1.5));
    }

    // Whatever the handle still holds runs before this, and so before the final read.
    let nothing = Command::new(Action::Nothing);
    worker.record_until_ok(Call::WriteAfterBursts, || write(&hasty, &nothing)).await;
}

/// Opens the accounts. Returns a handle with the usual timeout and one for bursts, or `None` if the run ends first.
async fn until_prepared(worker: &mut Worker) -> Option<(Accounts, Accounts)> {
    while !worker.is_stopped() {
        let prepare = async {
            let zraft = worker.target().connect().await?.with_timeout(TIMEOUT);
            let patient: Accounts = zraft.cluster(CLUSTER).await?;
            patient.write(&Command::new(Action::Fill { accounts: ACCOUNTS, note_bytes: NOTE_BYTES })).await?;
            Ok::<_, zraft::Error>((patient, zraft.with_timeout(BURST_TIMEOUT).cluster(CLUSTER).await?))
        };
        match prepare.await {
            Ok(handles) => return Some(handles),
            Err(_) => worker.pause(PACE).await,
        }
    }
    None
}

/// Sends cheap transfers until one succeeds, or the run ends.
async fn until_transferred(worker: &mut Worker, accounts: &Accounts) {
    while !worker.is_stopped() {
        let (call, command) = transfer(worker);
        if let Outcome::Ok(_) = worker.record(call, write(accounts, &command)).await {
            return;
        }
        worker.pause(PACE).await;
    }
}

async fn sometimes_panic(worker: &mut Worker, accounts: &Accounts) {
    if worker.rng.random_bool(PANIC_PROBABILITY) {
        let (call, command) = panicking_command(worker);
        worker.record(call, write(accounts, &command)).await;
    }
    if worker.rng.random_bool(PANIC_PROBABILITY) {
        worker.record(Call::PanicInQuery, async { outcome(accounts.read(&Query::new(View::Panic)).await) }).await;
    }
}

/// Returns how many of its writes were acknowledged.
async fn burst(worker: &mut Worker, accounts: &Accounts, rounds: u64) -> usize {
    let mut writes = JoinSet::new();
    for number in 0..BURST_WRITES {
        // This panic shares its batch with transfers, which must survive it.
        let (call, command) = if number == 0 { panicking_command(worker) } else { transfer(worker) };
        let command = command.with_rounds(worker.rng.random_range(0..2 * rounds));
        let delay = BURST_LENGTH.mul_f64(worker.rng.random());
        let called_ns = worker.now_ns() + delay.as_nanos() as u64;
        let accounts = accounts.clone();
        writes.spawn(async move {
            tokio::time::sleep(delay).await;
            (called_ns, call, write(&accounts, &command).await)
        });
    }

    let mut acknowledged = 0;
    while let Some(ended) = writes.join_next().await {
        let (called_ns, call, outcome) = ended.expect("a write does not panic");
        acknowledged += usize::from(matches!(outcome, Outcome::Ok(_)));
        worker.record_since(called_ns, call, outcome);
    }
    acknowledged
}

/// Seeks the cost at which a burst is about twice the capacity. Nodes run each command again in the background, so
/// on a slow machine a fixed cost would hold up the snapshots of all clusters.
fn next_rounds(rounds: u64, acknowledged: usize) -> u64 {
    let next = if acknowledged > BURST_WRITES / 2 { rounds * 2 } else { rounds / 2 };
    next.clamp(MIN_ROUNDS, MAX_ROUNDS)
}

/// Returns a random transfer, for the history and for the backend.
fn transfer(worker: &mut Worker) -> (Call, Command) {
    let id = worker.value();
    let from = worker.rng.random_range(0..ACCOUNTS);
    let to = worker.rng.random_range(0..ACCOUNTS);
    let amount = 1;
    (Call::Transfer { id, from, to, amount }, Command::new(Action::Transfer { from, to, amount }).with_id(id))
}

fn panicking_command(worker: &Worker) -> (Call, Command) {
    let id = worker.value();
    (Call::PanicInCommand { id }, Command::new(Action::Panic).with_id(id))
}

async fn write(accounts: &Accounts, command: &Command) -> Outcome {
    outcome(accounts.write(command).await)
}

fn outcome(result: zraft::Result<Reply>) -> Outcome {
    match result {
        Err(error) if error.kind() == ErrorKind::Crashed => Outcome::Failed(CRASHED.to_owned()),
        result => of_write(result.map(|_| Answer::Done)),
    }
}

pub async fn read_all(mut worker: Worker) {
    let target = worker.target().clone();
    worker.record_until_ok(Call::ReadLedger, || async { of_read(read_ledger(&target).await) }).await;
}

/// Lists each ID as often as it was applied.
async fn read_ledger(target: &Target) -> zraft::Result<Answer> {
    let accounts: &Accounts = &target.connect().await?.cluster(CLUSTER).await?;
    let applied = applied(|query| async move { accounts.read(&query).await }).await?;
    Ok(Answer::List(applied.into_iter().flat_map(|(id, times)| std::iter::repeat_n(id, times as usize)).collect()))
}

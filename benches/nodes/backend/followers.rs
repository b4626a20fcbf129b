//! Measures what followers without keys cost, beside none and beside followers with keys.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;
use zraft_test_support::accounts::{ACCOUNTS, Action, Command, Query, View};
use zraft_test_support::judge::{judge, median};
use zraft_test_support::usage::Process;

use super::client::Handle;
use super::cluster::Accounts;

const WRITERS: u32 = 256;
const FOLLOWERS: u32 = 200;
/// The followers are spread over this many connections.
const CONNECTIONS: u32 = 20;
const ROUNDS: usize = 7;
const PERIOD: Duration = Duration::from_secs(2);

/// The accounts that are followed begin here. No writer changes them.
const FIRST_FOLLOWED: u32 = 1_000;

/// Longer than any pause of a follower.
const QUIET_TIME: Duration = Duration::from_millis(300);
const CHANGES: usize = 21;

type Question = fn(u32) -> View;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path) -> bool {
    let accounts = Accounts::fill(&dir.join("nodes"), &super::own_binary(), ACCOUNTS, 2);
    let client = accounts.connect();
    let others: Vec<_> = (0..CONNECTIONS).map(|_| accounts.connect()).collect();
    let handles: Vec<_> = others.iter().map(|other| other.run(async |handle| handle.clone())).collect();

    client.run(async |writer| {
        let mut ratios = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            let alone = cpu_us_per_write(&accounts, writer).await;
            print!("the nodes' µs for a write: {alone:.1} alone");
            for (ratios, question) in ratios.iter_mut().zip([View::Balance, View::KeylessBalance]) {
                let _followers = follow(&handles, question).await;
                let cpu_us = cpu_us_per_write(&accounts, writer).await;
                print!(", {cpu_us:.1}");
                ratios.push(cpu_us / alone);
            }
            println!(" with followers that have keys, and that have none");
        }
        let [keyed, keyless] = ratios.map(median);
        println!("CPU time with {FOLLOWERS} followers that have keys / none: {keyed:.2}");
        let holds = judge("the same without keys: at most 1.2", keyless, "", keyless <= 1.2);

        let keyed_ms = delay_ms(writer, &handles[0], View::Balance).await;
        let keyless_ms = delay_ms(writer, &handles[0], View::KeylessBalance).await;
        println!(
            "a change on an idle cluster arrives after {keyed_ms:.2} ms with keys, and {keyless_ms:.2} ms without"
        );
        let ratio = keyless_ms / keyed_ms;
        judge("that delay without keys / with keys: at most 1.2", ratio, "", ratio <= 1.2) && holds
    })
}

/// Starts the followers, which end when the result is dropped.
async fn follow(handles: &[Handle], question: Question) -> JoinSet<()> {
    let mut followers = JoinSet::new();
    for (number, handle) in (0..FOLLOWERS).zip(handles.iter().cycle()) {
        let mut answers = handle.follow(&Query::new(question(FIRST_FOLLOWED + number)));
        answers.next().await.unwrap().unwrap();
        followers.spawn(async move { while answers.next().await.is_some() {} });
    }
    followers
}

async fn cpu_us_per_write(accounts: &Accounts, writer: &Handle) -> f64 {
    let count = Arc::new(AtomicU64::new(0));
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        let (writer, count) = (writer.clone(), Arc::clone(&count));
        writers.spawn(async move {
            loop {
                transfer(&writer, number, (number + 1) % WRITERS).await;
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    let read = || (accounts.processes().map(Process::time).sum::<Duration>(), count.load(Ordering::Relaxed));
    sleep(QUIET_TIME).await;
    let (cpu_before, count_before) = read();
    sleep(PERIOD).await;
    let (cpu, count) = read();
    (cpu - cpu_before).as_secs_f64() * 1e6 / (count - count_before) as f64
}

/// The median time from the start of a write until a follower has its result.
async fn delay_ms(writer: &Handle, follower: &Handle, question: Question) -> f64 {
    let mut answers = follower.follow(&Query::new(question(FIRST_FOLLOWED)));
    answers.next().await.unwrap().unwrap();
    let mut delays = Vec::new();
    for _ in 0..CHANGES {
        sleep(QUIET_TIME).await;
        let began = Instant::now();
        let told = async { answers.next().await.map(|_| began.elapsed()) };
        let (delay, ()) = tokio::join!(told, transfer(writer, FIRST_FOLLOWED, FIRST_FOLLOWED + 1));
        delays.push(delay.unwrap().as_secs_f64() * 1e3);
    }
    median(delays)
}

/// A refusal for lack of money is a write too.
async fn transfer(writer: &Handle, from: u32, to: u32) {
    if let Err(error) = writer.write(&Command::new(Action::Transfer { from, to, amount: 1 })).await {
        assert_eq!(error.kind(), zraft::ErrorKind::Refused, "{error}");
    }
}

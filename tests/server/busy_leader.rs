//! Tests a user's backend through `zraft::connect`, on a leader that has more work than it can do.

use std::time::{Duration, Instant};

use futures_util::future::{join, join_all, try_join_all};
use tokio::time::{sleep, timeout};
use zraft::client::Session;
use zraft::settings::Budgets;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, ErrorKind, JsonApi, Result};
use zraft_test_support::accounts::{ACCOUNTS, Action, Command, Query, Reply, View, applied};
use zraft_test_support::usage::Process;

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime};

type Accounts = Cluster<JsonApi<Command, Query, Reply>>;

/// At least 10 ms on any machine.
const SLOW_ROUNDS: u64 = 20_000_000;
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How many writes a handle has in flight.
const IN_FLIGHT: usize = 256;

fn start(settings: &str) -> Nodes {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, settings);
    nodes.provide_compiled(ACCOUNTS);
    let file = nodes.folder().join("accounts.wasm");
    std::fs::write(&file, ACCOUNTS).unwrap();
    nodes.create("accounts", file.to_str().unwrap(), &["--apply-fuel", &Budgets::MAX_FUEL.to_string()]);
    nodes
}

/// Returns a handle with a connection of its own, whose session is open.
async fn open(nodes: &Nodes, timeout: Duration) -> Accounts {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    let zraft = zraft::connect(nodes.address_list(), credentials).await.unwrap().with_timeout(timeout);
    let accounts: Accounts = eventually(async || zraft.cluster("accounts").await).await;
    eventually(async || accounts.write(&Command::new(Action::Nothing)).await).await;
    accounts
}

/// Retries a call whose timeout can be too short for a busy machine.
async fn eventually<T>(call: impl AsyncFn() -> Result<T>) -> T {
    let began = Instant::now();
    loop {
        match call().await {
            Ok(result) => return result,
            Err(error) => assert!(began.elapsed() < MAX_WORK, "{error}"),
        }
    }
}

fn slow_command() -> Command {
    Command::new(Action::Nothing).with_rounds(SLOW_ROUNDS)
}

/// How many rounds take this much CPU time on this machine. It runs queries, whose cost does not affect later commands.
async fn rounds_for(nodes: &Nodes, accounts: &Accounts, time: Duration) -> u64 {
    let process = Process(nodes.process_id(0));
    let query = Query::new(View::Online).with_rounds(SLOW_ROUNDS);
    // The first one also builds an instance.
    accounts.read(&query).await.unwrap();

    let before = process.time();
    let mut rounds = 0;
    while process.time() - before < Duration::from_secs(1) {
        accounts.read(&query).await.unwrap();
        rounds += SLOW_ROUNDS;
    }
    (rounds as f64 * time.div_duration_f64(process.time() - before)) as u64
}

/// What became of the writes in flight. Later ones can fail without ever reaching the leader.
struct InFlight {
    applied: usize,
    /// Those whose error says so.
    not_applied: usize,
}

/// Sends more writes than a handle has in flight, and checks their results against the state after a restart.
fn overload_with_writes(settings: &str) -> InFlight {
    let mut nodes = start(settings);
    let results = runtime().block_on(async {
        let accounts = open(&nodes, SHORT_TIMEOUT).await;
        let results = join_all((0..400).map(async |id| accounts.write(&slow_command().with_id(id)).await)).await;
        // This follows all of them in the session.
        eventually(async || accounts.write(&Command::new(Action::Nothing)).await).await;
        results
    });

    nodes.kill(0);
    nodes.start_node_with(0, settings);
    let applied = runtime().block_on(async {
        let accounts = open(&nodes, MAX_WORK).await;
        let accounts = &accounts;
        applied(|query| async move { accounts.read(&query).await }).await.unwrap()
    });

    for (id, result) in (0..).zip(&results) {
        let times = applied.get(&id).copied().unwrap_or(0);
        match result {
            Ok(_) => assert_eq!(times, 1),
            Err(error) if error.may_be_applied() => assert!(times <= 1),
            Err(error) => assert_eq!((error.kind(), times), (ErrorKind::Unavailable, 0), "{error}"),
        }
    }
    let errors = results[..IN_FLIGHT].iter().filter_map(|result| result.as_ref().err());
    InFlight {
        applied: applied.range(..IN_FLIGHT as u64).count(),
        not_applied: errors.filter(|error| !error.may_be_applied()).count(),
    }
}

#[test]
fn late_writes_of_a_handle_are_dropped_and_none_is_misreported() {
    // A stalled machine can make the leader's refusals miss the deadline, but not in each attempt.
    let is_told = (0..3).any(|_| {
        let InFlight { applied, not_applied } = overload_with_writes("");
        assert!((1..IN_FLIGHT).contains(&applied));
        2 * not_applied > IN_FLIGHT - applied
    });
    assert!(is_told, "most dropped writes do not say that they were not applied");
}

#[test]
#[ignore = "the backlog takes half a minute"]
fn below_level_9_the_writes_that_were_sent_still_run() {
    assert_eq!(overload_with_writes("feature_level = 8").applied, IN_FLIGHT);
}

#[test]
fn late_watches_are_shed_and_leave_the_other_triggers_armed() {
    let nodes = start("");
    runtime().block_on(async {
        let accounts = open(&nodes, SHORT_TIMEOUT).await;
        let (_, trigger) = eventually(async || accounts.watch(&Query::new(View::Summary)).await).await;

        let slow = Query::new(View::Online).with_rounds(SLOW_ROUNDS);
        let is_shed = |result: &Result<_>| result.as_ref().is_err_and(|error| error.to_string().contains("overloaded"));
        // Whether a call ends with the leader's refusal or with its own timeout depends on the timing.
        let overload = async { while !join_all((0..256).map(|_| accounts.watch(&slow))).await.iter().any(is_shed) {} };
        timeout(MAX_WORK, overload).await.expect("no query is shed");

        eventually(async || accounts.write(&Command::new(Action::Nothing)).await).await;
        assert_eq!(timeout(MAX_WAIT, trigger).await.unwrap().to_string(), "data-changed");
    });
}

#[test]
#[ignore = "takes over a minute"]
fn only_the_session_of_a_dead_owner_ends_while_the_machine_is_a_minute_behind() {
    const TTL: Duration = Duration::from_secs(10);
    const MINUTE: Duration = Duration::from_secs(60);
    /// Few enough to enter the log at once, while the leader takes them for cheap.
    const COMMANDS: u64 = 8;

    let nodes = start("");
    runtime().block_on(async {
        let sign_in = |user: &str| Command::new(Action::SignIn(user.to_owned()));
        let holder = open(&nodes, MAX_WORK).await;
        let live = holder.session(TTL).await.unwrap();
        live.write_ephemeral(&sign_in("live")).await.unwrap();
        let (dead, _) = Session::connect(nodes.client(), nodes.peers("accounts"), TTL).await.unwrap();
        dead.write_ephemeral(serde_json::to_vec(&sign_in("dead")).unwrap()).await.unwrap();

        let writer = open(&nodes, 10 * MAX_WORK).await;
        let burst = async |command: Command, count: u64| {
            try_join_all((0..count).map(|_| writer.write(&command))).await.unwrap();
        };
        let rounds = rounds_for(&nodes, &writer, MINUTE * 3 / 2).await / COMMANDS;
        // These lower the leader's estimate of a command's cost.
        burst(Command::new(Action::Nothing), 2_048).await;

        let last = || nodes.status(&nodes.peers("accounts")[0]).and_then(|status| status["last"].as_u64());
        let backlog_end = last().unwrap() + COMMANDS;
        let logged = async {
            while last() < Some(backlog_end) {
                sleep(Duration::from_millis(100)).await;
            }
            Instant::now()
        };
        drop(dead);
        let backlog = join(burst(Command::new(Action::Nothing).with_rounds(rounds), COMMANDS), logged);
        tokio::select! {
            ((), logged_at) = backlog => assert!(logged_at.elapsed() >= MINUTE, "{:?}", logged_at.elapsed()),
            () = live.suspended() => panic!("the session of a live client is suspended"),
        }

        nodes.until_logged(0, r#"signed out: {"dead"}"#);
        live.write(&Command::new(Action::Nothing)).await.unwrap();
    });
}

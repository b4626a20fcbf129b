//! Runs all workloads against three nodes, either undisturbed or while nodes are killed and paused.
//!
//! With the `planted` feature, each node has a deliberate bug that the checkers must find: `.ci/run planted`. Without
//! the feature, the same disturbances must not violate any guarantee. Each test writes a report to `target/tmp`.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};
use zraft::transport::TlsFiles;
use zraft_test_support::chaos::check::{self, Outcome, Verdict};
use zraft_test_support::chaos::history::{History, Outcome as Ended, Recorder, Workload};
use zraft_test_support::chaos::report::{self, RunInfo};
use zraft_test_support::chaos::timeline::FaultRecord;

use super::work::mock::Mock;
use super::work::{Target, Workloads, accounts, clusters};
use crate::harness::{Nodes, runtime, until, until_some};

const SEED: u64 = 7;
/// The length of an undisturbed run. It is enough for each cluster to take several snapshots.
const UNDISTURBED: Duration = Duration::from_secs(15);
/// How long clients run before each disturbance and after the last one.
const PAUSE: Duration = Duration::from_secs(6);

/// How many entries a deposed leader misses. They are enough to change the registers.
const MISSED_ENTRIES: u64 = 150;

/// Minimum number of successful operations per workload.
const MIN_SUCCESSES: usize = 40;

/// The name of a disturbance and a function that applies it. The function restarts any nodes that it kills.
type Disturbance = (&'static str, fn(&mut Nodes, Start<'_>));
type Start<'a> = &'a dyn Fn(&mut Nodes, usize);

/// Starts a node that serves HTTP, under the wrapper `program` if one is given.
fn start_under(nodes: &mut Nodes, program: &[&str], number: usize, endpoints: &str) {
    let http = format!("http_addr = \"{}\"\nhttp_token_keys = \"certs/token.pem\"", nodes.address(number));
    nodes.start_node_under(program, number, &format!("{endpoints}{http}"));
}

/// Starts three nodes and runs the clients through all disturbances. Returns the history and the checkers' verdicts.
fn work(name: &str, disturbances: &[Disturbance], program: &[&str]) -> (History, Vec<Verdict>) {
    let nodes = &mut Nodes::prepare(3);
    let mock = Mock::bind(Ipv4Addr::LOCALHOST).unwrap();
    let endpoints = mock.settings(&nodes.certs()).unwrap();
    let start: Start<'_> = &|nodes, number| start_under(nodes, program, number, &endpoints);
    nodes.run_ok(&["cert", "token-key"]);
    (0..3).for_each(|number| start(nodes, number));
    let addresses: Vec<_> = (0..3).map(|number| nodes.address(number).clone()).collect();
    let target = Target {
        seats: Vec::new(),
        http_nodes: watch::channel(addresses.clone()).1,
        addresses,
        tls: TlsFiles::in_folder(&nodes.certs(), "alice"),
        admin: TlsFiles::in_folder(&nodes.certs(), "admin"),
        token: nodes.run_ok(&["token", "alice"]),
        mock,
        burst_pause: Duration::from_millis(accounts::BURST_PAUSE_MS),
    };
    clusters(&target).unwrap().iter().for_each(|cluster| nodes.provide_compiled(&cluster.backend));
    let (started, has_started) = mpsc::channel();
    let (end, is_over) = oneshot::channel::<()>();
    let began = Instant::now();
    let recorder = Recorder::new(began);
    let progress = recorder.clone();
    let clients = std::thread::spawn(move || {
        runtime().block_on(async {
            let workloads = Workloads::start(target, SEED, recorder).await.unwrap();
            started.send(()).unwrap();
            // An error means that the sender was dropped, which also stops the clients.
            let _ = is_over.await;
            workloads.finish().await
        })
    });
    has_started.recv().unwrap();
    std::thread::sleep(if disturbances.is_empty() { UNDISTURBED } else { PAUSE });
    let mut faults = Vec::new();
    for (kind, disturbance) in disturbances {
        let from = began.elapsed();
        disturbance(nodes, start);
        let to = began.elapsed();
        faults.push(FaultRecord { kind, nodes: vec![], from, to, proof: "it was done".to_owned() });
        std::thread::sleep(PAUSE);
    }
    // A slow machine can need more time than that.
    until("all clients have done enough", || progress.fewest_successes() >= MIN_SUCCESSES);
    drop(end);
    let history = clients.join().unwrap();
    let verdicts = check::check(&history);
    let run = RunInfo { seed: SEED, nodes: 3, took: began.elapsed(), facts: vec![], failures: vec![] };
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("chaos-{name}"));
    report::write(&dir, &run, &history, &faults, &verdicts).unwrap();
    (history, verdicts)
}

fn count(history: &History, workload: Workload) -> (usize, usize) {
    let is_ok = |ended: &Ended| matches!(ended, Ended::Ok(_));
    history.of(workload).fold((0, 0), |(all, ok), operation| (all + 1, ok + usize::from(is_ok(&operation.outcome))))
}

fn kill_all_after_snapshot(nodes: &mut Nodes, start: Start<'_>, cluster: &str) {
    // On a busy machine, the nodes would otherwise only replay their logs.
    let has_snapshot = |peer| nodes.status(&peer).is_some_and(|status| status["snapshot"].as_u64() > Some(0));
    until("all peers have a snapshot", || nodes.peers(cluster).into_iter().all(has_snapshot));

    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| start(nodes, number));
}

fn kill_leader(nodes: &mut Nodes, start: Start<'_>) {
    let leader = nodes.leader("kv");
    nodes.kill(leader);
    std::thread::sleep(PAUSE / 2);
    start(nodes, leader);
}

fn stop_leader(nodes: &mut Nodes, _: Start<'_>) {
    let leader = nodes.leader("kv");
    nodes.pause(leader);
    std::thread::sleep(PAUSE);
    nodes.resume(leader);
}

/// Replaces a paused leader, and lets it resume where it hears only from clients. After a plain pause, it finds its
/// successor's messages in its socket, and steps down before it sees a read.
fn depose_leader(nodes: &mut Nodes, start: Start<'_>) {
    let leader = nodes.leader("kv");
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    nodes.pause(leader);
    // New processes have no connection on which they could tell it.
    others.iter().for_each(|other| nodes.kill(*other));
    others.iter().for_each(|other| start(nodes, *other));

    let last = || nodes.status(&nodes.peers("kv")[others[0]])?["last"].as_u64();
    let before = until_some("the peer answers", last);
    until("the clients write to the successor", || last() > Some(before + MISSED_ENTRIES));

    others.iter().for_each(|other| nodes.pause(*other));
    nodes.resume(leader);
    until("it steps down", || nodes.status(&nodes.peers("kv")[leader]).is_some_and(|it| it["role"] != "leader"));
    others.iter().for_each(|other| nodes.resume(*other));
}

const DEPOSE_LEADER: Disturbance = ("leader deposed", depose_leader);
const KILL_ALL: Disturbance = ("all killed", |nodes, start| kill_all_after_snapshot(nodes, start, "kv"));
const KILL_LEADER: Disturbance = ("leader killed", kill_leader);
const STOP_LEADER: Disturbance = ("leader stopped", stop_leader);

mod sound {
    use super::*;

    fn assert_valid(verdicts: &[Verdict]) {
        for verdict in verdicts {
            assert!(matches!(verdict.outcome, Outcome::Valid { .. }), "{verdict:?}");
        }
    }

    #[test]
    #[ignore = "long: each cluster must take several snapshots"]
    fn everything_is_valid_when_nothing_fails() {
        let (history, verdicts) = work("quiet", &[], &[]);
        for workload in Workload::ALL {
            let (all, ok) = count(&history, workload);
            // The journal's clients deliberately send some malformed calls, and the client of the accounts too many.
            assert!(
                ok == all || matches!(workload, Workload::Journal | Workload::Accounts),
                "{}: {ok} of {all} operations succeeded",
                workload.name()
            );
        }
        assert_valid(&verdicts);
    }

    /// Takes over 20 s, because each disturbance needs an election and some load before and after it.
    #[test]
    fn everything_is_valid_when_nodes_are_killed_and_stopped() {
        let disturbances = [STOP_LEADER, DEPOSE_LEADER, KILL_LEADER, KILL_ALL];
        let (_, verdicts) = work("disturbed", &disturbances, &[]);
        assert_valid(&verdicts);
    }
}

#[cfg(feature = "planted")]
mod planted {
    use super::*;

    /// A bug shows only if a disturbance hits the right moment, so there are several runs of several disturbances.
    const MAX_RUNS: usize = 8;
    const DISTURBANCES: usize = 2;
    /// Longer than the pause between two changes of watched keys.
    const WITHOUT_MAJORITY: Duration = Duration::from_millis(500);

    fn is_found(bug: &str, workload: Workload, disturbance: Disturbance) {
        let variable = format!("ZRAFT_PLANTED={bug}");
        for run in 1..=MAX_RUNS {
            let (_, verdicts) = work(bug, &[disturbance; DISTURBANCES], &["env", &variable]);
            let verdict = verdicts.iter().find(|verdict| verdict.workload == workload.name()).unwrap();
            if let Outcome::Violation(what) = &verdict.outcome {
                println!("{bug} is found in run {run} of at most {MAX_RUNS}: {what}");
                return;
            }
        }
        panic!("{bug} is not seen by {} in {MAX_RUNS} runs", workload.name());
    }

    /// Leaves writes in the followers' sockets, which the next leader commits before any session has resumed. After a
    /// plain kill, the sessions are usually back before the next change.
    fn kill_leader_before_commit(nodes: &mut Nodes, start: Start<'_>) {
        let leader = nodes.leader("kv");
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        others.iter().for_each(|other| nodes.pause(*other));
        std::thread::sleep(WITHOUT_MAJORITY);

        nodes.kill(leader);
        others.iter().for_each(|other| nodes.resume(*other));
        start(nodes, leader);
    }

    /// With their recorded chains, the nodes would notice a wrong replay themselves, and no client would get an answer.
    fn kill_all_and_lose_chains(nodes: &mut Nodes, start: Start<'_>) {
        let start_without_chains: Start<'_> = &|nodes, number| {
            std::fs::remove_file(nodes.data(number).join("service-chains")).unwrap();
            start(nodes, number);
        };
        kill_all_after_snapshot(nodes, start_without_chains, "seats");
    }

    #[test]
    fn reading_without_read_index_is_found() {
        is_found("read-without-read-index", Workload::Register, DEPOSE_LEADER);
    }

    /// Only a service's clients see this bug. In a backend, the nodes' own audit finds it, and they keep the log.
    #[test]
    fn sessions_that_are_not_in_the_snapshot_are_found() {
        is_found("sessions-not-in-snapshot", Workload::Presence, ("all killed", kill_all_and_lose_chains));
    }

    #[test]
    fn a_trigger_lost_at_a_leader_change_is_found() {
        is_found("trigger-lost-at-leader-change", Workload::Trigger, ("leader killed", kill_leader_before_commit));
    }
}

//! Tests upgrades whose leader is killed or paused midway, and an upgrade that two clients request concurrently.

use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use zraft::types::{Digest, PeerId};

use crate::harness::{KV, MAX_WORK, Nodes, until};
use crate::upgrade::{Count, kv_with, until_on, until_runs, write_component};

/// The point in an upgrade at which the leader is killed.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// The leader has the component, and is about to send it to the others, which compile it.
    LeaderHasIt,
    /// Another node has the component.
    AnotherHasIt,
    /// The entry is in the leader's log, and perhaps in others.
    Proposed,
    /// The leader's machine runs the new backend. The client might not know that yet.
    Applied,
}

impl Moment {
    fn has_come(self, nodes: &Nodes, leader: usize, other: usize, component: Digest) -> bool {
        match self {
            Self::LeaderHasIt => has_component(nodes, leader, component),
            Self::AnotherHasIt => has_component(nodes, other, component),
            Self::Proposed => has_logged(nodes, leader, "proposed an upgrade of the component", component),
            Self::Applied => has_logged(nodes, leader, "the machine runs another backend", component),
        }
    }

    /// Returns whether the upgrade entry cannot exist yet.
    fn is_before_the_entry(self) -> bool {
        matches!(self, Self::LeaderHasIt)
    }
}

fn has_component(nodes: &Nodes, number: usize, component: Digest) -> bool {
    nodes.data(number).join("components").join(format!("{component}.wasm")).exists()
}

fn has_logged(nodes: &Nodes, number: usize, what: &str, component: Digest) -> bool {
    let component = component.to_string();
    nodes.log(number).lines().any(|line| line.contains(what) && line.contains(&component))
}

/// Polls rapidly for a condition that might hold only briefly.
fn as_soon_as(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + MAX_WORK;
    while !holds() {
        assert!(Instant::now() < deadline, "gave up waiting until {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Spawns a client that starts an upgrade and waits for it to finish.
fn begin_upgrade(nodes: &Nodes, peer: &PeerId, file: &str) -> Child {
    Command::new(env!("CARGO_BIN_EXE_zraft"))
        .args(["upgrade", &peer.to_string(), "--backend", file, "--timeout-ms", &MAX_WORK.as_millis().to_string()])
        // A trial would get the component first, and the client retries that.
        .arg("--skip-trial")
        .env("ZRAFT_CERTS", nodes.certs())
        .env_remove("ZRAFT_IDENTITY")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn an_upgrade_whose_leader_is_killed_reports_what_is_known_and_can_be_repeated() {
    kill_the_leader_at([Moment::LeaderHasIt, Moment::Proposed]);
}

#[test]
#[ignore = "long: the nodes compile a component for each moment"]
fn the_leader_of_an_upgrade_can_be_killed_at_the_other_moments() {
    kill_the_leader_at([Moment::AnotherHasIt, Moment::Applied]);
}

fn kill_the_leader_at(moments: [Moment; 2]) {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &["--max-log-count", "200"]);
    let peers = nodes.peers("kv");
    let count = Count::start(&nodes, &peers);
    let mut ended = Vec::new();
    for (moment, note) in moments.into_iter().zip(2..) {
        count.more(50);
        let component = kv_with(note);
        let (file, digest) = (write_component(&nodes, &format!("{note}.wasm"), &component), Digest::of(&component));
        let leader = nodes.leader("kv");
        let [other, third] = [(leader + 1) % 3, (leader + 2) % 3];
        let upgrading = begin_upgrade(&nodes, &peers[other], &file);
        as_soon_as("the moment has come", || moment.has_come(&nodes, leader, third, digest));
        nodes.kill(leader);

        let printed = nodes.run_ok(&["upgrade", &peers[other].to_string(), "--backend", &file]);
        println!("killed when {moment:?}; repeated: {printed}");
        assert!(printed.contains(&digest.to_string()), "{printed}");
        until_runs(&nodes, &peers[other], digest);
        until_runs(&nodes, &peers[third], digest);
        count.more(50);
        nodes.start_node(leader);
        until_runs(&nodes, &peers[leader], digest);
        ended.push((moment, upgrading));
    }
    count.more(50);
    println!("longest wait for a write: {} ms", count.take_longest());
    let counted = count.end();
    until_on(&nodes, &peers, Digest::of(&kv_with(3)));
    for peer in &peers {
        assert_eq!(nodes.run_ok(&["kv", "get", &peer.to_string(), "count"]), counted.to_string());
    }
    for (moment, upgrading) in ended {
        let Output { status, stdout, stderr } = upgrading.wait_with_output().unwrap();
        let (printed, complaint) = (text(&stdout), text(&stderr));
        println!("killed when {moment:?}: {status}, {printed}{complaint}");
        match status.code() {
            Some(0) => assert!(!moment.is_before_the_entry(), "this cannot be known: {printed}"),
            Some(3) => assert!(complaint.contains("not known whether the request was carried out"), "{complaint}"),
            _ => panic!("killed when {moment:?}: {status}, {complaint}"),
        }
    }
}

#[test]
fn an_upgrade_whose_leader_is_paused_goes_on_with_the_next() {
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peers = nodes.peers("kv");
    let count = Count::start(&nodes, &peers);
    count.more(50);
    let component = kv_with(2);
    let (file, digest) = (write_component(&nodes, "2.wasm", &component), Digest::of(&component));
    let leader = nodes.leader("kv");
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let upgrading = begin_upgrade(&nodes, &peers[others[0]], &file);
    // The others have not compiled it yet.
    as_soon_as("the leader has the component", || has_component(&nodes, leader, digest));
    nodes.pause(leader);
    until("another leads", || {
        let leads = |number: &usize| nodes.status(&peers[*number]).is_some_and(|status| status["role"] == "leader");
        others.iter().any(leads)
    });
    nodes.resume(leader);
    let Output { status, stdout, stderr } = upgrading.wait_with_output().unwrap();
    assert!(status.success(), "{status}: {}{}", text(&stdout), text(&stderr));
    count.more(50);
    let counted = count.end();
    until_on(&nodes, &peers, digest);
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[leader].to_string(), "count"]), counted.to_string());
}

#[test]
fn of_two_equal_upgrades_one_reports_that_the_other_was_done() {
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peers = nodes.peers("kv");
    let file = write_component(&nodes, "2.wasm", &kv_with(2));
    // Compilation takes longer than it takes the second client to start, so the two requests overlap.
    let upgrading = [0, 1].map(|number| begin_upgrade(&nodes, &peers[number], &file));
    let printed = upgrading.map(|upgrading| {
        let Output { status, stdout, stderr } = upgrading.wait_with_output().unwrap();
        assert!(status.success(), "{status}: {}", text(&stderr));
        text(&stdout)
    });
    assert_eq!(printed.iter().filter(|printed| printed.contains("from entry")).count(), 1, "{printed:?}");
    until_on(&nodes, &peers, Digest::of(&kv_with(2)));
    for peer in &peers {
        let status = nodes.run_ok(&["status", &peer.to_string()]);
        assert!(status.contains("since entry") && !status.contains("NOT UPGRADED"), "{status}");
    }
    // A rollback is just another upgrade, whose entry names the current backend.
    let back = write_component(&nodes, "1.wasm", KV);
    assert!(nodes.run_ok(&["upgrade", &peers[0].to_string(), "--backend", &back]).contains("from entry"));
    until_on(&nodes, &peers, Digest::of(KV));
}

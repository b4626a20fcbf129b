//! Tests that replicas continue the very instance of a backend that hides state, and that they compare their memories.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use zraft::client::{Session, SessionOptions};

use crate::harness::{MAX_WAIT, Nodes, runtime, until};

pub(super) const HIDDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/hidden.wasm");
const REFUSING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/hidden-refusing.wasm");

pub(super) const ALL: &[usize] = &[0, 1, 2];
const FREQUENT_SNAPSHOTS: &[&str] = &["--max-log-count", "20", "--kept-log-count", "2", "--min-log-percent", "0"];

/// Sends a command `count` times, and returns the replies.
pub(super) fn write(nodes: &Nodes, name: &str, command: &str, count: usize) -> Vec<String> {
    runtime().block_on(async {
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let (session, _notices) =
            Session::connect_with(nodes.client(), nodes.peers(name), MAX_WAIT, options).await.unwrap();
        let mut replies = Vec::new();
        for _ in 0..count {
            let reply = session.write(command.to_owned()).await.unwrap().reply;
            replies.push(String::from_utf8(reply.into()).unwrap());
        }
        session.close().await.unwrap();
        replies
    })
}

pub(super) fn query(nodes: &Nodes, name: &str, query: &str) -> u64 {
    nodes.run_ok(&["query", &nodes.list(name, &[0]), query]).trim().parse().unwrap()
}

pub(super) fn status(nodes: &Nodes, number: usize) -> String {
    nodes.run_ok(&["status", nodes.address(number).as_str()])
}

/// Writes until a later comparison has found all memories equal.
pub(super) fn until_memories_are_equal(nodes: &Nodes, name: &str) {
    let of_all = |field: &str| nodes.peers(name).iter().map(|peer| nodes.status(peer)?[field].as_u64()).collect();
    let applied: Vec<_> = of_all("applied");
    until("all memories are equal", || {
        write(nodes, name, "leak 0", 1);
        of_all("memory_equal_at").into_iter().min() > applied.iter().copied().max()
    });
}

fn was_in_quarantine(nodes: &Nodes, number: usize) -> bool {
    nodes.log(number).contains("in quarantine: ")
}

/// Changes the first byte of a text that `put` has stored, in all instances and images of a node.
fn damage(nodes: &Nodes, number: usize, text: &str, mask: u8) {
    let process = format!("/proc/{}", nodes.process_id(number));
    let memory = File::options().read(true).write(true).open(format!("{process}/mem")).unwrap();
    let stored: Vec<u8> = text.bytes().rev().collect();

    nodes.pause(number);
    let mut count = 0;
    for mapping in std::fs::read_to_string(format!("{process}/maps")).unwrap().lines() {
        let Some((range, _)) = mapping.split_once(" rw-p ") else { continue };
        let (start, end) = range.split_once('-').unwrap();
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).unwrap());

        // The memory of this backend is small. Large mappings are stacks and arenas.
        let mut bytes = vec![0; (end - start).min(2 << 20) as usize];
        memory.read_exact_at(&mut bytes, start).unwrap();
        for (offset, _) in bytes.windows(stored.len()).enumerate().filter(|(_, window)| *window == stored) {
            memory.write_all_at(&[stored[0] ^ mask], start + offset as u64).unwrap();
            count += 1;
        }
    }
    nodes.resume(number);
    assert!(count > 0, "node {number} does not have the text");
}

#[test]
fn hidden_state_outlasts_panics_refused_upgrades_restarts_and_transfers() {
    let mut nodes = Nodes::start(3);
    nodes.create("hidden", HIDDEN, FREQUENT_SNAPSHOTS);
    let peers = nodes.list("hidden", ALL);
    let mut replies = write(&nodes, "hidden", "use", 30);

    assert!(nodes.run_err(1, &["write", &peers, "panic"]).contains("told to"));
    let refusal = nodes.run_err(1, &["upgrade", &peers, "--backend", REFUSING, "--skip-trial"]);
    assert!(refusal.contains("this backend reads 'another format'"), "{refusal}");
    replies.extend(write(&nodes, "hidden", "use", 5));

    // The node then needs the leader's snapshot.
    nodes.kill(2);
    replies.extend(write(&nodes, "hidden", "use", 60));
    nodes.start_node(2);
    until_memories_are_equal(&nodes, "hidden");

    ALL.iter().for_each(|number| nodes.kill(*number));
    ALL.iter().for_each(|number| nodes.start_node(*number));
    replies.extend(write(&nodes, "hidden", "use", 5));
    until_memories_are_equal(&nodes, "hidden");

    for (count, reply) in (1..).zip(&replies) {
        assert!(reply.starts_with(&format!("{count} {count} ")), "command {count} has the reply {reply}");
    }
    for number in 0..3 {
        let status = status(&nodes, number);
        assert!(!status.contains("WARNING") && !status.contains("not exact"), "{status}");
        assert!(!was_in_quarantine(&nodes, number));
    }
}

#[test]
fn what_a_query_changes_reaches_no_command_and_does_not_last() {
    let nodes = Nodes::start(3);
    nodes.create("asked", HIDDEN, &[]);
    let leader = nodes.list("asked", &[nodes.leader("asked")]);
    let disturb = || nodes.run_ok(&["query", &leader, "disturb"]).trim().parse::<u64>().unwrap();
    assert_eq!(disturb(), 1);

    until("the copy is renewed", || {
        write(&nodes, "asked", "use", 1);
        disturb() == 1
    });
    until_memories_are_equal(&nodes, "asked");
}

#[test]
fn a_flipped_bit_that_no_reply_shows_is_found_and_healed() {
    let nodes = Nodes::start(3);
    nodes.create("flipped", HIDDEN, &[]);
    write(&nodes, "flipped", "put a text that nobody reads", 1);
    nodes.until_equal("flipped");

    let follower = (nodes.leader("flipped") + 1) % 3;
    damage(&nodes, follower, "a text that nobody reads", 1);
    until_memories_are_equal(&nodes, "flipped");
    assert!(status(&nodes, follower).contains("was in quarantine"));
    assert_eq!(ALL.iter().filter(|number| was_in_quarantine(&nodes, **number)).count(), 1);
}

#[test]
fn peers_whose_memories_all_differ_keep_serving_and_warn() {
    let nodes = Nodes::start(3);
    nodes.create("unequal", HIDDEN, &[]);
    write(&nodes, "unequal", "put a text that nobody reads", 1);
    nodes.until_equal("unequal");

    // No entry follows in between, so no comparison finds a majority.
    damage(&nodes, 0, "a text that nobody reads", 1);
    damage(&nodes, 1, "a text that nobody reads", 2);
    until("all peers warn", || {
        write(&nodes, "unequal", "use", 1);
        ALL.iter().all(|number| status(&nodes, *number).contains("no majority has the same"))
    });
    write(&nodes, "unequal", "use", 5);
    assert!(!ALL.iter().any(|number| was_in_quarantine(&nodes, *number)));
}

#[test]
fn reaching_level_10_loses_nothing_trims_a_kept_log_and_makes_memories_equal() {
    let mut nodes = Nodes::prepare(3);
    ALL.iter().for_each(|number| nodes.start_node_with(*number, "feature_level = 9\n"));
    nodes.create("kept", HIDDEN, FREQUENT_SNAPSHOTS);
    nodes.create("restored", HIDDEN, FREQUENT_SNAPSHOTS);
    write(&nodes, "kept", "use", 50);
    write(&nodes, "restored", "draw", 50);
    for number in 0..3 {
        until("the peer keeps its log", || status(&nodes, number).contains("keeps its log"));
        assert!(status(&nodes, number).contains("snapshots are not exact: that needs feature level 10"));
    }

    // Each peer of the second cluster starts from another snapshot, and seeds its generator anew.
    for number in 0..3 {
        assert!(nodes.terminate(number));
        nodes.start_node(number);
        write(&nodes, "kept", "use", 10);
        write(&nodes, "restored", "draw", 30);
    }
    until_memories_are_equal(&nodes, "kept");
    until_memories_are_equal(&nodes, "restored");
    until("the log is trimmed", || nodes.until_equal("kept").iter().all(|peer| peer["first"].as_u64() > Some(50)));
    (0..3).for_each(|number| until("no warning is left", || !status(&nodes, number).contains("WARNING")));

    ALL.iter().for_each(|number| nodes.kill(*number));
    ALL.iter().for_each(|number| nodes.start_node(*number));
    assert!(write(&nodes, "kept", "use", 1)[0].starts_with("81 81 "));
}

//! Tests a service's state on disk: after a crash, on a node whose files are lost or damaged, and in a backup.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use serde_json::{Value, json};
use zraft::client::{LightSession, Service, SessionOptions};

use crate::harness::{MAX_WAIT, Nodes, runtime, until, until_some};

/// Options that make snapshots frequent.
pub const OPTIONS: [&str; 2] = ["--max-log-count", "20"];

/// Sets each event's capacity to its own number.
pub fn write(nodes: &Nodes, name: &str, events: Range<u32>) {
    runtime().block_on(async {
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let session = LightSession::with_options(nodes.client(), nodes.peers(name), options);
        let service = Service::new(session).await.unwrap();
        for event in events {
            service.call("set-capacity", &json!([event.to_string(), event]), None).await.unwrap();
        }
    });
}

/// Holds a seat, always with the same request ID, and returns the ticket.
fn hold_once(nodes: &Nodes, name: &str) -> String {
    let peers: Vec<_> = nodes.peers(name).iter().map(ToString::to_string).collect();
    nodes.run_ok(&["call", &peers.join(","), "hold", "once", "1", "--request-id", "once"])
}

/// Queries a node for the free seats of `events`.
fn read(nodes: &Nodes, name: &str, number: usize, events: [u32; 2]) -> [String; 2] {
    let peer = nodes.peers(name)[number].to_string();
    events.map(|event| nodes.run_ok(&["query", &peer, "free", &format!("\"{event}\"")]))
}

pub fn snapshot(nodes: &Nodes, number: usize) -> u64 {
    nodes.status(&nodes.peers("seats")[number]).and_then(|status| status["snapshot"].as_u64()).unwrap_or_default()
}

/// Returns the number of snapshot files on a node, and whether it has a state database.
fn files(nodes: &Nodes, number: usize) -> (usize, bool) {
    let directories = fs::read_dir(nodes.data(number).join("snapshots")).unwrap().map(|entry| entry.unwrap().path());
    let files = directories.filter(|path| path.is_dir()).flat_map(|dir| fs::read_dir(dir).unwrap());
    let names: Vec<_> = files.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    (names.iter().filter(|name| name.ends_with(".snap")).count(), names.iter().any(|name| name == "state.redb"))
}

/// Returns the path of the state database on a node that has one peer.
pub fn database(nodes: &Nodes, number: usize) -> PathBuf {
    let directories = fs::read_dir(nodes.data(number).join("snapshots")).unwrap();
    let mut files = directories.map(|entry| entry.unwrap().path().join("state.redb"));
    files.find(|path| path.exists()).unwrap()
}

/// Returns the name, nice value and number of voluntary context switches of each thread of the first node.
fn threads(nodes: &Nodes) -> Vec<(String, i32, u64)> {
    let tasks = fs::read_dir(format!("/proc/{}/task", nodes.process_id(0))).unwrap();
    let thread = |task: PathBuf| {
        let read = |file: &str| fs::read_to_string(task.join(file)).ok();
        let nice = read("stat")?.rsplit_once(") ")?.1.split(' ').nth(16)?.parse().ok()?;
        let status = read("status")?;
        let switches = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        Some((read("comm")?.trim().to_owned(), nice, switches.trim().parse().ok()?))
    };
    tasks.filter_map(|task| thread(task.ok()?.path())).collect()
}

/// Writes can block on a commit, so a low-priority commit would starve them when the CPUs are busy.
#[test]
#[cfg(target_os = "linux")]
fn commits_run_at_the_priority_of_the_node() {
    let nodes = Nodes::start(1);
    nodes.create("seats", "seats", &OPTIONS);
    let runs = |threads: &[(String, i32, u64)]| -> u64 {
        let normal = threads[0].1;
        let is_commit = |(name, nice, _): &&(String, i32, u64)| name.starts_with("zraft-commit") && *nice == normal;
        threads.iter().filter(is_commit).map(|(.., runs)| runs).sum()
    };
    let before = runs(&threads(&nodes));
    write(&nodes, "seats", 1..51);
    until("there is a checkpoint", || snapshot(&nodes, 0) > 20);
    until("a thread of normal priority has made it", || runs(&threads(&nodes)) > before);
}

#[test]
fn a_state_that_is_lost_or_damaged_comes_back_from_the_leader() {
    let mut nodes = Nodes::start(3);
    nodes.create("seats", "seats", &OPTIONS);
    write(&nodes, "seats", 1..51);
    until("all have a checkpoint", || (0..3).all(|number| snapshot(&nodes, number) > 20));
    for is_cut in [false, true] {
        let follower = (nodes.leader("seats") + 1) % 3;
        // The follower could restore its state from a snapshot that it has received.
        until("it has only its database", || files(&nodes, follower) == (0, true));
        nodes.kill(follower);
        let path = database(&nodes, follower);
        if is_cut {
            let length = fs::metadata(&path).unwrap().len();
            fs::File::options().write(true).open(&path).unwrap().set_len(length / 2).unwrap();
        } else {
            fs::remove_file(&path).unwrap();
        }
        let earlier = nodes.log(follower).len();
        nodes.start_node(follower);
        // There are no writes in the meantime.
        let peer = &nodes.peers("seats")[follower];
        until("it has the state again", || {
            let status = nodes.status(peer);
            status.is_some_and(|status| status["quarantine"].is_null() && status["applied"].as_u64() > Some(50))
        });
        let status = nodes.until_equal("seats").swap_remove(follower);
        assert!(status["stopped"].is_null(), "{status}");
        assert_eq!(read(&nodes, "seats", follower, [1, 50]), ["1", "50"]);
        until("the loss is logged", || nodes.log(follower)[earlier..].contains("state.redb"));
        let log = nodes.log(follower)[earlier..].to_owned();
        assert_eq!(log.lines().filter(|line| line.contains("state.redb")).count(), 1, "{log}");
    }

    // If all nodes lose the state, only a backup helps. Wait for transferred snapshots to be deleted, since they would
    // help too.
    until("no file is left", || (0..3).all(|number| files(&nodes, number) == (0, true)));
    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| fs::remove_file(database(&nodes, number)).unwrap());
    (0..3).for_each(|number| nodes.start_node(number));
    until("all name the cure", || {
        let reason = |peer| Some(nodes.status(peer)?["stopped"].as_str()?.to_owned());
        nodes
            .peers("seats")
            .iter()
            .all(|peer| reason(peer).is_some_and(|reason| reason.contains("docs/operating/restore.md")))
    });
}

#[test]
fn the_state_survives_crashes_a_lost_disk_and_a_move_in_a_backup() {
    let mut nodes = Nodes::start(3);
    nodes.create("seats", "seats", &OPTIONS);
    let ticket = hold_once(&nodes, "seats");
    write(&nodes, "seats", 1..51);
    until("all have a checkpoint", || (0..3).all(|number| snapshot(&nodes, number) > 20));
    (0..3).for_each(|number| nodes.kill(number));
    let checked = nodes.run_ok(&["store", "check", "--json", nodes.data(0).to_str().unwrap()]);
    let checked: Value = serde_json::from_str(&checked).unwrap();
    assert!(checked["snapshots"][0]["index"].as_u64() > Some(20), "{checked}");
    let offline = nodes.folder().join("offline").display().to_string();
    nodes.run_ok(&["store", "backup", nodes.data(0).to_str().unwrap(), "seats", &offline]);
    (0..3).for_each(|number| nodes.start_node(number));
    assert_eq!(read(&nodes, "seats", 1, [1, 50]), ["1", "50"]);

    // A follower without its files gets the state from the leader, through a file that both delete afterwards.
    let follower = (nodes.leader("seats") + 1) % 3;
    nodes.kill(follower);
    fs::remove_dir_all(nodes.data(follower)).unwrap();
    write(&nodes, "seats", 201..251);
    nodes.start_node(follower);
    let restored = until_some("it has the state", || {
        let status = nodes.status(&nodes.peers("seats")[follower])?;
        (status["snapshot"].as_u64() > Some(0)).then_some(status)
    });
    assert!(restored["stopped"].is_null(), "{restored}");
    nodes.until_equal("seats");
    assert_eq!(read(&nodes, "seats", follower, [50, 250]), ["50", "250"]);
    until("no file is left", || (0..3).all(|number| files(&nodes, number) == (0, true)));

    let online = nodes.folder().join("online").display().to_string();
    nodes.run_ok(&["backup", &nodes.peers("seats")[follower].to_string(), &online]);
    for (name, file, last) in [("again", &online, "250"), ("before", &offline, "100")] {
        let peers: Vec<_> = nodes.peers(name).iter().map(ToString::to_string).collect();
        let peers: Vec<_> = peers.iter().map(String::as_str).collect();
        nodes.run_ok(&[&["create", "--from", file], &peers[..]].concat());
        nodes.until_equal(name);
        assert_eq!(read(&nodes, name, 2, [50, 250]), ["50", last]);
        assert_eq!(hold_once(&nodes, name), ticket, "the backup has the request IDs");
        write(&nodes, name, 301..302);
    }
    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| nodes.start_node(number));
    assert_eq!(read(&nodes, "again", 0, [250, 301]), ["250", "301"]);
    assert_eq!(read(&nodes, "seats", 0, [250, 301]), ["250", "100"]);
    for name in ["seats", "again"] {
        assert_eq!(hold_once(&nodes, name), ticket);
        nodes.until_equal(name);
    }
}

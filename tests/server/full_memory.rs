//! Tests nodes whose memory a backend fills.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use zraft::client::{Kv, KvSession, LightSession, Session, SessionOptions};
use zraft_test_support::usage::Process;

use crate::harness::{MAX_WORK, Nodes, runtime, until};
use crate::http::metric;

const VALUE_BYTES: usize = 500_000;
/// The peak of a process includes the pages of the program, which the kernel would drop under a real limit.
pub const PROGRAM_BYTES: u64 = 64 << 20;
pub const REFUSAL: &str = "is full, and this cluster grows: the write was not applied";

/// A session whose writes outlast elections on a busy machine.
fn session(nodes: &Nodes, name: &str) -> LightSession {
    let options = SessionOptions { request_timeout: MAX_WORK, ..SessionOptions::default() };
    LightSession::with_options(nodes.client(), nodes.peers(name), options).with_request_ids()
}

/// Adds the keys from `first` on to the cluster `big` until a write is refused, and returns that key.
fn fill(nodes: &Nodes, first: usize, limit_bytes: usize) -> usize {
    runtime().block_on(async {
        let kv = Kv::new(session(nodes, "big"));
        for key in first..limit_bytes / VALUE_BYTES {
            if let Err(error) = kv.put(key.to_string(), vec![7; VALUE_BYTES]).await {
                assert!(error.to_string().contains(REFUSAL), "{error}");
                return key;
            }
        }
        panic!("no write was refused");
    })
}

async fn delete_by_force(nodes: &Nodes, keys: impl Iterator<Item = usize>) {
    let kv = Kv::new(session(nodes, "big").with_forced_writes(true));
    for key in keys {
        assert!(kv.delete(key.to_string()).await.unwrap());
    }
}

/// Checks that the cluster `small` takes writes.
fn check_neighbor(nodes: &Nodes) {
    runtime().block_on(async { Kv::new(session(nodes, "small")).put("key", "value").await.unwrap() });
}

fn until_readable(nodes: &Nodes, number: usize) {
    let peer = nodes.list("big", &[number]);
    until("the peer answers", || nodes.zraft(&["kv", "get", &peer, "0"]).stdout.len() == VALUE_BYTES);
}

fn until_unloaded(nodes: &Nodes, number: usize) {
    until("the peer says that it does not fit", || {
        let status = nodes.status(&nodes.peers("big")[number]).unwrap_or_default();
        status["has_machine"] == false && status["stopped"].as_str().is_some_and(|it| it.contains("memory limit"))
    });
}

fn delete_cluster(nodes: &Nodes) {
    let leader = nodes.list("big", &[nodes.leader("big")]);
    nodes.run_ok(&["delete", &leader, "--yes"]);
}

#[test]
fn a_growing_backend_is_refused_until_an_administrator_shrinks_it() {
    const LIMIT_BYTES: usize = 256 << 20;
    let mut nodes = Nodes::prepare(1);
    let address = nodes.address(0).to_string();
    nodes.start_node_with(0, &format!("memory_limit_bytes = {LIMIT_BYTES}\nhttp_addr = '{address}'"));
    nodes.create("big", "kv", &[]);
    nodes.create("small", "kv", &[]);
    let peer = nodes.list("big", &[0]);

    // The refusal must last even if the node frees all its buffers, so the copies of the data alone must fill it.
    let refused = fill(&nodes, 0, LIMIT_BYTES);
    let end = LIMIT_BYTES / 4 / VALUE_BYTES;
    runtime().block_on(async {
        assert_eq!(Kv::new(session(&nodes, "big")).get(refused.to_string()).await.unwrap(), None);
        let kv = Kv::new(session(&nodes, "big").with_forced_writes(true));
        for key in refused..end {
            kv.put(key.to_string(), vec![7; VALUE_BYTES]).await.unwrap();
        }
    });
    let end = fill(&nodes, end.max(refused), LIMIT_BYTES);
    assert!(nodes.run_err(1, &["kv", "del", &peer, "1"]).contains(REFUSAL));
    assert!(nodes.run_ok(&["status", "--json", &address]).contains(&format!("{peer} refuses writes")));
    assert_eq!(metric(&address, "memory_full"), Some(1.0));
    check_neighbor(&nodes);
    let refusal = nodes.run_err(1, &["create", &nodes.list("late", &[0]), "--backend", "kv"]);
    assert!(refusal.contains("takes no new peer"), "{refusal}");

    nodes.run_ok(&["cert", "client", "ann"]);
    let denied = nodes.zraft(&["kv", "del", "--force", "--as", "ann", &peer, "1"]);
    assert!(String::from_utf8_lossy(&denied.stderr).contains("needs an admin certificate"), "{denied:?}");
    nodes.run_ok(&["kv", "del", "--force", &peer, "1"]);

    runtime().block_on(async {
        let options = SessionOptions { request_timeout: MAX_WORK, ..SessionOptions::default() };
        let connecting = Session::connect_with(nodes.client(), nodes.peers("big"), Duration::from_secs(60), options);
        let (owner, _notices) = connecting.await.unwrap();
        let owner = KvSession::new(owner);
        let shrinking = async {
            let forced = Kv::new(session(&nodes, "big").with_forced_writes(true));
            delete_by_force(&nodes, 2..5).await;
            let still_full = forced.put("mark", "").await.unwrap();
            delete_by_force(&nodes, 5..end).await;
            still_full
        };
        let (written, still_full) = tokio::join!(owner.put("late", ""), shrinking);
        assert!(written.unwrap() > still_full, "the write of a session waits for room");
    });
    until("the node has room", || metric(&address, "memory_full") == Some(0.0));
    until_readable(&nodes, 0);
}

#[test]
fn a_peer_that_does_not_fit_stays_unloaded_keeps_its_log_and_can_be_deleted() {
    const TOO_LITTLE: &str = "memory_limit_bytes = '16MiB'";
    let mut nodes = Nodes::start(2);
    nodes.create("big", "kv", &[]);
    nodes.kill(1);
    nodes.start_node_with(1, TOO_LITTLE);

    // Both peers are needed for a majority. The writes are forced, since either might lead at first.
    runtime().block_on(async {
        let kv = Kv::new(session(&nodes, "big").with_forced_writes(true));
        for key in 0..36 {
            kv.put(key.to_string(), vec![7; VALUE_BYTES]).await.unwrap();
        }
    });
    until_unloaded(&nodes, 1);
    assert!(!nodes.zraft(&["health", "--ready", &nodes.list("big", &[1])]).status.success());

    nodes.kill(0);
    nodes.start_node_with(0, TOO_LITTLE);
    until_unloaded(&nodes, 0);
    delete_cluster(&nodes);
}

/// A cgroup below that of this process.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// `None` unless the machine has cgroup v1, and lets this process use it.
    pub fn create(number: usize, limit_bytes: usize) -> Option<Self> {
        let cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let (_, own) = cgroups.lines().find_map(|line| line.split_once(":memory:"))?;
        let dir = format!("/sys/fs/cgroup/memory{own}/zraft-test-{}-{number}", std::process::id());
        fs::create_dir(&dir).ok()?;
        let cgroup = Self(dir.into());
        fs::write(cgroup.0.join("memory.limit_in_bytes"), limit_bytes.to_string()).ok()?;
        Some(cgroup)
    }

    pub fn start_node(&self, nodes: &mut Nodes, number: usize, settings: &str) {
        let join = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        nodes.start_node_under(&["sh", "-c", join, self.0.to_str().unwrap()], number, settings);
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
#[ignore = "long: three nodes fill 512 MiB each"]
fn no_node_exceeds_its_limit_while_a_backend_grows_restarts_and_shrinks() {
    const LIMIT_BYTES: usize = 512 << 20;
    let cgroups = [0, 1, 2].map(|number| Cgroup::create(number, LIMIT_BYTES));
    let start = |nodes: &mut Nodes, number: usize| match &cgroups[number] {
        Some(cgroup) => cgroup.start_node(nodes, number, ""),
        None => nodes.start_node_with(number, &format!("memory_limit_bytes = {LIMIT_BYTES}")),
    };
    let check = |nodes: &Nodes| {
        check_neighbor(nodes);
        nodes.until_equal("big");
        for (number, cgroup) in cgroups.iter().enumerate() {
            until_readable(nodes, number);
            let peak_bytes = Process(nodes.process_id(number)).peak_memory_unless_ended().expect("the node runs");
            println!("node {number}: at most {} MiB, in a cgroup: {}", peak_bytes >> 20, cgroup.is_some());
            assert!(cgroup.is_some() || peak_bytes < LIMIT_BYTES as u64 + PROGRAM_BYTES);
        }
    };
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| start(&mut nodes, number));
    nodes.create("big", "kv", &[]);
    nodes.create("small", "kv", &[]);

    let stored = fill(&nodes, 0, LIMIT_BYTES);
    assert!(stored * VALUE_BYTES > LIMIT_BYTES / 8, "only {stored} values fit");
    check(&nodes);

    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| start(&mut nodes, number));
    check(&nodes);
    let refilled = fill(&nodes, stored, LIMIT_BYTES);
    println!("{stored} values fit, and {refilled} after the restart");
    check(&nodes);

    runtime().block_on(delete_by_force(&nodes, 1..refilled));
    let peers = nodes.list("big", &[0, 1, 2]);
    until("writes are accepted", || nodes.zraft(&["kv", "put", &peers, "key", "value"]).status.success());
    check(&nodes);

    delete_cluster(&nodes);
    for number in 0..3 {
        until("the memory is returned", || Process(nodes.process_id(number)).memory() < LIMIT_BYTES as u64 / 3);
    }
}

#[test]
#[ignore = "long: it writes 110 MiB"]
fn an_upgrade_that_does_not_fit_is_refused() {
    let mut nodes = Nodes::start(1);
    nodes.create("big", "kv", &[]);
    runtime().block_on(async {
        let kv = Kv::new(session(&nodes, "big"));
        for key in 0..(110 << 20) / VALUE_BYTES {
            kv.put(key.to_string(), vec![7; VALUE_BYTES]).await.unwrap();
        }
    });

    // A backend that grows beside a snapshot's image can be unloaded for a while, so the limit comes afterwards.
    nodes.kill(0);
    nodes.start_node_with(0, "memory_limit_bytes = '256MiB'");
    let peer = nodes.list("big", &[0]);
    let write = async || Kv::new(session(&nodes, "big").with_forced_writes(true)).put("mark", "").await;
    until("the log is applied", || runtime().block_on(write()).is_ok());
    until("the backend is loaded", || nodes.status(&nodes.peers("big")[0]).is_some_and(|it| it["has_machine"] == true));

    let refusal = nodes.run_err(1, &["upgrade", &peer, "--backend", "counter"]);
    assert!(refusal.contains("an upgrade runs two instances"), "{refusal}");
    nodes.run_ok(&["kv", "del", "--force", &peer, "1"]);
}

#[test]
#[ignore = "long: it writes 55 MiB"]
fn a_restore_without_room_for_queries_is_refused() {
    let mut nodes = Nodes::start(1);
    nodes.create("big", "kv", &[]);
    runtime().block_on(async {
        let kv = Kv::new(session(&nodes, "big"));
        for key in 0..(55 << 20) / VALUE_BYTES {
            kv.put(key.to_string(), vec![7; VALUE_BYTES]).await.unwrap();
        }
    });
    let peer = nodes.list("big", &[0]);
    let backup = nodes.folder().join("backup").display().to_string();
    nodes.run_ok(&["backup", &peer, &backup]);
    delete_cluster(&nodes);

    nodes.kill(0);
    nodes.start_node_with(0, "memory_limit_bytes = '128MiB'");
    let refusal = nodes.run_err(1, &["create", &peer, "--from", &backup]);
    assert!(refusal.contains("memory limit"), "{refusal}");
}

//! Archives on real nodes: what survives the loss of all of them, of a leader, and of the target.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde_json::Value;
use zraft::client::{Client, Kv, LightSession};
use zraft::transport::{Credentials, TlsFiles};

use crate::harness::{KV, Nodes, free_port, runtime, until, until_some};
use crate::http::metric;
use crate::load::{Load, put_surely};
use crate::object_store::ObjectStore;

/// A write that was acknowledged this long before a disaster is in the archive.
const MAX_LOSS: Duration = Duration::from_secs(5);

pub fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

pub fn target_setting(location: &str) -> String {
    format!("archive_targets.vault = \"{location}\"")
}

/// Starts nodes that share a directory as their target, and returns its path too.
pub fn start_with_target(count: usize) -> (Nodes, String) {
    let mut nodes = Nodes::prepare(count);
    let target = nodes.folder().join("vault").to_str().unwrap().to_owned();
    fs::create_dir(&target).unwrap();
    (0..count).for_each(|number| nodes.start_node_with(number, &target_setting(&target)));
    (nodes, target)
}

/// Creates a cluster from a source, with a peer on each node.
pub fn restore(nodes: &Nodes, name: &str, source: &str, options: &[&str]) -> Value {
    let peers: Vec<_> = nodes.peers(name).iter().map(ToString::to_string).collect();
    let peers: Vec<_> = peers.iter().map(String::as_str).collect();
    json(&nodes.run_ok(&[&["create", "--json", "--from", source], options, &peers].concat()))
}

/// Each as its timeline, its first entry and its last.
fn windows(nodes: &Nodes, target: &str) -> Vec<[u64; 3]> {
    let listed = json(&nodes.run_ok(&["archive", "list", "--json", target]));
    let of = |window: &Value| ["timeline", "first", "last"].map(|key| window[key].as_u64().unwrap());
    listed["windows"].as_array().unwrap().iter().map(of).collect()
}

fn caught_up(nodes: &Nodes, peer: &str) -> Value {
    until_some("the archive has caught up", || {
        let output = nodes.zraft(&["archive", "status", "--json", "--wait", peer]);
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap())
    })
}

pub fn objects(archive: &str) -> Vec<PathBuf> {
    let inside = |kind| fs::read_dir(Path::new(archive).join(kind)).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = inside("bases").chain(inside("segments")).collect();
    found.sort();
    found
}

/// Counts up in the key `count` until the nodes are gone. Sends each acknowledged number with its index and time.
fn count_up(nodes: &Nodes) -> mpsc::Receiver<(u64, u64, Instant)> {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    let (peers, (sender, acknowledged)) = (nodes.peers("kv"), mpsc::channel());
    std::thread::spawn(move || {
        runtime().block_on(async {
            let kv = Kv::new(LightSession::new(Client::new(credentials).unwrap(), peers));
            for number in 0_u64.. {
                let Ok(written) = kv.put("count", number.to_string()).await else { continue };
                if sender.send((number, written.0, Instant::now())).is_err() {
                    break;
                }
            }
        });
    });
    acknowledged
}

/// Destroys an archived cluster under load, and restores it on other nodes.
fn survive_a_disaster(mut old: Nodes, new: &Nodes, target: &str) {
    old.create("kv", "kv", &["--max-log-count", "200"]);
    let peer = old.peers("kv")[0].to_string();
    runtime().block_on(async {
        // An object store gets a base of this size in parts.
        for key in 0..18_u8 {
            let mut value = vec![0; 1_000_000];
            getrandom::fill(&mut value).unwrap();
            put_surely(&old.kv("kv"), [key], value).await;
        }
    });
    let acknowledged = count_up(&old);
    old.run_ok(&["archive", "on", &peer]);
    let (began, chains) = (Instant::now(), RefCell::new(Vec::new()));
    until("some writes are older than the loss that is allowed", || {
        chains.borrow_mut().extend(
            old.status(&old.peers("kv")[1]).map(|it| (it["applied"].to_string(), it["chain"].clone(), Instant::now())),
        );
        began.elapsed() > MAX_LOSS + Duration::from_secs(2)
    });
    let destroyed = Instant::now();
    for number in 0..3 {
        old.kill(number);
        fs::remove_dir_all(old.data(number)).unwrap();
    }
    let acknowledged: Vec<_> = acknowledged.try_iter().collect();
    let (promised, ..) = acknowledged.iter().rfind(|(.., at)| destroyed - MAX_LOSS > *at).unwrap();

    new.provide_compiled(KV);
    let (created, copy) = (restore(new, "again", target, &[]), new.peers("again")[0].to_string());
    let found: u64 = new.run_ok(&["kv", "get", &copy, "count"]).parse().unwrap();
    assert!(found >= *promised, "{found} was restored, and {promised} was acknowledged long before");
    let written = json(&new.run_ok(&["kv", "put", "--json", &copy, "count", "0"]));
    assert!(written["index"].as_u64() > created["continues_after"].as_u64());
    assert!(created["continues_after"].as_u64() > acknowledged.last().map(|(_, index, _)| *index));
    new.until_equal("again");
    let chains = chains.into_inner();
    let (index, chain, _) = chains.iter().rfind(|(.., at)| destroyed - MAX_LOSS > *at).unwrap();
    assert_eq!(restore(new, "earlier", target, &["--at", index])["restored"]["chain"], *chain);
    assert!(new.run_ok(&["archive", "verify", target]).contains("objects are intact"));
}

#[test]
fn a_cluster_is_restored_from_a_directory_after_all_its_nodes_are_destroyed() {
    let (old, target) = start_with_target(3);
    survive_a_disaster(old, &Nodes::start(3), &target);
}

#[test]
#[ignore = "needs SeaweedFS: run tests/archive/run"]
fn a_cluster_is_restored_from_an_object_store_after_all_its_nodes_are_destroyed() {
    let (store, mut old, mut new) = (ObjectStore::start(), Nodes::prepare(3), Nodes::start(3));
    [&mut old, &mut new].into_iter().for_each(|nodes| nodes.set_variables(&ObjectStore::CREDENTIALS));
    (0..3).for_each(|number| old.start_node_with(number, &target_setting(&store.location())));
    survive_a_disaster(old, &new, &store.location());
}

#[test]
#[ignore = "needs SeaweedFS: run tests/archive/run"]
fn an_object_store_can_refuse_hang_and_expire() {
    const WRONG: [(&str, &str); 3] = [
        ObjectStore::CREDENTIALS[0],
        ("AWS_SECRET_ACCESS_KEY", "wrong-hunter2"),
        ("AWS_SESSION_TOKEN", "token-hunter2"),
    ];
    let (store, mut nodes) = (ObjectStore::start(), Nodes::prepare(1));
    let (target, peer) = (store.location(), nodes.peers("kv")[0].to_string());
    nodes.set_variables(&WRONG);
    nodes.start_node_under(&["env", "ZRAFT_LOG=debug"], 0, &target_setting(&target));
    nodes.create("kv", "kv", &[]);
    let refused = nodes.run_err(3, &["archive", "on", &peer, "--retention", "10s"]);
    assert!(nodes.terminate(0));
    assert!(refused.contains("403") && !(refused + &nodes.log(0)).contains("hunter2"));

    nodes.set_variables(&ObjectStore::CREDENTIALS);
    nodes.start_node_with(0, &target_setting(&target));
    let first = caught_up(&nodes, &peer)["base"].as_u64().unwrap();
    store.while_paused(|| {
        nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
        until("the node warns", || nodes.run_ok(&["status", &peer]).contains("does not answer"));
    });
    expire(&nodes, &peer, &target, first);
    let elsewhere = nodes.run_err(1, &["archive", "list", &target.replace("//vault", "//other")]);
    assert!(elsewhere.contains("NoSuchBucket"), "{elsewhere}");
}

/// Writes until the base at `first` has expired, and checks what is left.
fn expire(nodes: &Nodes, peer: &str, target: &str, first: u64) {
    until("the first base has expired", || {
        nodes.run_ok(&["kv", "put", peer, "a", "2"]);
        nodes.run_ok(&["archive", "verify", target]);
        windows(nodes, target)[0][1] > first
    });
    let end_ms = caught_up(nodes, peer)["time_ms"].as_u64().unwrap();
    nodes.run_ok(&["replay", target, "--at", &format!("@{}", (end_ms - 10_000) as f64 / 1000.0)]);
    assert!(nodes.run_err(5, &["replay", target, "--at", &first.to_string()]).contains("It has:"));
}

#[test]
fn objects_expire_and_a_forced_recovery_begins_a_timeline() {
    let (mut nodes, target) = start_with_target(3);
    nodes.create("kv", "kv", &[]);
    let peers: Vec<_> = nodes.peers("kv").iter().map(ToString::to_string).collect();
    let first = json(&nodes.run_ok(&["archive", "on", "--json", &peers[0], "--retention", "10 seconds"]));
    expire(&nodes, &peers[0], &target, first["base"].as_u64().unwrap());
    nodes.run_ok(&["archive", "on", &peers[0], "--retention", "1d"]);

    nodes.until_equal("kv");
    nodes.kill(0);
    for value in 0..5 {
        nodes.run_ok(&["kv", "put", &peers[1..].join(","), "lost", &value.to_string()]);
    }
    let before = caught_up(&nodes, &peers[1]);
    (1..3).for_each(|number| nodes.kill(number));
    nodes.run_ok(&["store", "recover", nodes.data(0).to_str().unwrap(), "--yes"]);
    nodes.start_node_with(0, &target_setting(&target));
    let after = caught_up(&nodes, &peers[0]);
    let [[1, _, old_end], [2, new_start, _]] = windows(&nodes, &target)[..] else { panic!("{before} {after}") };
    assert!(new_start > old_end, "the new timeline repeats no index");
    let has_lost = |options: &[&str]| nodes.run_ok(&[&["replay", &target], options].concat()).contains("lost");
    assert_eq!([has_lost(&[]), has_lost(&["--timeline", "1"])], [false, true]);
    nodes.run_ok(&["archive", "verify", &target, "--seal", before["seal"].as_str().unwrap()]);
    nodes.run_err(1, &["archive", "verify", &target, "--seal", &"0".repeat(64)]);
}

#[test]
fn another_leader_catches_up_after_an_outage_and_an_idle_cluster_uploads_nothing() {
    let mut nodes = Nodes::prepare(3);
    let (target, away) = (nodes.folder().join("vault").to_str().unwrap().to_owned(), nodes.folder().join("away"));
    let http = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    fs::create_dir(&target).unwrap();
    for (number, http) in http.iter().enumerate() {
        nodes.start_node_with(number, &format!("{}\nhttp_addr = \"{http}\"", target_setting(&target)));
    }
    nodes.create("kv", "kv", &["--max-log-count", "50", "--kept-log-count", "0"]);
    let peers: Vec<_> = nodes.peers("kv").iter().map(ToString::to_string).collect();
    assert!(nodes.run_err(1, &["archive", "on", &peers[0], "--target", "other"]).contains("it has: vault"));
    nodes.run_err(1, &["archive", "on", &peers[0], "--as", "alice"]);
    let archive = json(&nodes.run_ok(&["archive", "on", "--json", &peers[0]]))["location"].as_str().unwrap().to_owned();

    fs::rename(&target, &away).unwrap();
    let (load, leader) = (Load::start(&nodes), nodes.leader("kv"));
    let lag = |node: usize| metric(&http[node], "cluster_archive_lag_seconds{cluster=\"kv\"}");
    until("the leader warns", || nodes.run_ok(&["status", &peers[leader]]).contains("s behind: cannot"));
    until("the lag grows", || lag(leader) > Some(2.0));
    load.until_answered(500);
    let next = (leader + 1) % 3;
    nodes.run_ok(&["transfer", &peers[leader], "--to", &peers[next]]);
    assert!(until_some("the new leader has the metric", || lag(next)) > 2.0);
    load.end(&nodes);
    fs::rename(&away, &target).unwrap();
    caught_up(&nodes, &peers[0]);
    let live = nodes.until_equal("kv").remove(0);
    assert_eq!(windows(&nodes, &target).len(), 1, "there is no gap");
    assert_eq!(json(&nodes.run_ok(&["replay", "--json", &target, "--at", "latest"]))["chain"], live["chain"]);

    let is_asleep = || nodes.peers("kv").iter().all(|peer| nodes.status(peer).is_some_and(|it| it["asleep"] == true));
    until("the cluster is quiescent", is_asleep);
    let (idle, since) = (objects(&archive), Instant::now());
    until("several segments could have been uploaded", || {
        assert!(is_asleep() && objects(&archive) == idle && lag(next) == Some(0.0));
        since.elapsed() > MAX_LOSS
    });

    let load = Load::start(&nodes);
    until("all peers have discarded the archived entries", || {
        let first = |peer| nodes.status(peer).and_then(|status| status["first"].as_u64());
        nodes.peers("kv").iter().all(|peer| first(peer) > live["applied"].as_u64())
    });
    load.end(&nodes);
    nodes.run_ok(&["archive", "off", &peers[0]]);
    nodes.run_err(5, &["archive", "status", &peers[0]]);

    nodes.run_ok(&["archive", "verify", &archive]);
    let last = objects(&archive).pop().unwrap();
    fs::remove_file(&last).unwrap();
    let output = nodes.zraft(&["archive", "verify", &archive]);
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stdout).contains(last.to_str().unwrap()));
    assert!(nodes.run_err(1, &["replay", &archive, "--at", "latest"]).contains("can only be replayed up to"));
}

#[test]
fn an_archive_recovers_after_its_target_is_rolled_back_or_emptied() {
    let (nodes, target) = start_with_target(1);
    nodes.create("count", "counter", &[]);
    let peer = nodes.peers("count")[0].to_string();
    nodes.run_ok(&["archive", "on", &peer]);
    let archive_one_more = || {
        let count = nodes.run_ok(&["write", &peer, "1"]);
        let location = caught_up(&nodes, &peer)["location"].as_str().unwrap().to_owned();
        assert_eq!(nodes.run_ok(&["replay", &target, "--query", "null"]), count);
        location
    };
    let archive = archive_one_more();
    let (earlier, head) = (objects(&archive), fs::read(format!("{archive}/head")).unwrap());
    archive_one_more();
    objects(&archive).iter().filter(|it| !earlier.contains(it)).for_each(|it| fs::remove_file(it).unwrap());
    fs::write(format!("{archive}/head"), head).unwrap();
    archive_one_more();
    nodes.run_ok(&["archive", "verify", &target]);

    fs::remove_dir_all(&archive).unwrap();
    archive_one_more();
    nodes.run_ok(&["archive", "verify", &target]);
}

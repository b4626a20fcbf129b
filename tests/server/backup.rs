//! Tests `zraft backup` and `zraft create --from`, which move a cluster to other nodes through a file.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::sync::oneshot;
use zraft::client::{Client, Ending, KvError, KvSession, Session, SessionFailure};
use zraft::transport::{Credentials, TlsFiles};

use crate::harness::{KV, Nodes, runtime, until, until_some};
use crate::load::Load;

const SESSION_TIMEOUT: Duration = Duration::from_secs(3);

fn backup_file(nodes: &Nodes, name: &str) -> (PathBuf, String) {
    let path = nodes.folder().join(name);
    let text = path.to_str().unwrap().to_owned();
    (path, text)
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

/// Creates a cluster from a file, with a peer of this name on each node.
fn restore(nodes: &Nodes, name: &str, file: &str, options: &[&str]) -> Value {
    let peers: Vec<_> = nodes.peers(name).iter().map(ToString::to_string).collect();
    let mut arguments = vec!["create", "--json", "--from", file];
    arguments.extend(options);
    arguments.extend(peers.iter().map(String::as_str));
    json(&nodes.run_ok(&arguments))
}

/// Opens a session with the ephemeral key `lock`, and keeps it until the returned sender is dropped.
fn hold_lock(nodes: &Nodes) -> oneshot::Sender<()> {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
    let peers = nodes.peers("kv");
    let (release, released) = oneshot::channel();
    let (locked, is_locked) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        runtime().block_on(async {
            let client = Client::new(credentials).unwrap();
            let (session, _notices) = Session::connect(client, peers, SESSION_TIMEOUT).await.unwrap();
            let session = KvSession::new(session);
            session.put_ephemeral("lock", "held").await.unwrap();
            locked.send(()).unwrap();
            let _ = released.await;
        });
    });
    is_locked.recv().unwrap();
    release
}

/// Returns a lower bound on what each writer of a load has written.
fn written(nodes: &Nodes, peer: &str) -> Vec<u64> {
    let read = |key: u32| nodes.run_ok(&["kv", "get", peer, &key.to_string()]).parse().unwrap();
    (0..8).map(read).collect()
}

#[test]
fn a_backup_under_load_becomes_a_cluster_elsewhere_and_the_old_one_goes_on() {
    let (old, mut new) = (Nodes::start(3), Nodes::start(3));
    old.create("kv", "kv", &["--max-log-count", "100", "--grant", "alice=read", "--default-access", "none"]);
    let old_peers: Vec<_> = old.peers("kv").iter().map(ToString::to_string).collect();
    let _lock = hold_lock(&old);
    let load = Load::start(&old);
    load.until_answered(500);
    let follower = (old.leader("kv") + 1) % 3;
    until("it has a snapshot", || {
        old.status(&old.peers("kv")[follower]).is_some_and(|status| status["snapshot"].as_u64() > Some(0))
    });

    let before = written(&old, &old_peers[0]);
    let (path, file) = backup_file(&old, "backup");
    let output = old.zraft(&["backup", "--json", &old_peers[follower], &file]);
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    let made = json(&String::from_utf8(output.stdout).unwrap());
    load.until_answered(100);
    load.end(&old);
    assert_eq!(json(&old.run_ok(&["backup", "check", "--json", &file])), made);
    assert_eq!((&made["peer"], &made["sessions"]), (&Value::from(old_peers[follower].as_str()), &Value::from(2)));
    assert!(made["snapshot"].as_u64().unwrap() > 0, "the log begins behind a snapshot: {made}");

    old.run_err(1, &["rotate-seed", "--as", "alice", &old_peers[0]]);
    let later = json(&old.run_ok(&["rotate-seed", "--json", &old_peers[follower]]));
    assert!(later["index"].as_u64() > made["index"].as_u64());

    new.provide_compiled(KV);
    let created = restore(&new, "again", &file, &[]);
    assert!(created["leader"].is_string() && created["cluster"] != made["cluster"], "{created}");
    let new_peers: Vec<_> = new.peers("again").iter().map(ToString::to_string).collect();
    for (key, (found, before)) in written(&new, &new_peers[1]).iter().zip(&before).enumerate() {
        assert!(found >= before, "key {key} is {found}, and {before} was acknowledged before the backup");
    }
    let access = |nodes: &Nodes, peer: &str| json(&nodes.run_ok(&["access", "--json", peer]));
    assert_eq!(access(&new, &new_peers[0]), access(&old, &old_peers[0]));
    until("the session ends, and its ephemeral data with it", || {
        new.zraft(&["kv", "get", &new_peers[0], "lock"]).status.code() == Some(5)
    });
    new.run_ok(&["kv", "put", &new_peers[2], "new", "value"]);
    new.until_equal("again");

    for number in 0..3 {
        assert!(new.terminate(number));
        let checked = json(&new.run_ok(&["store", "check", "--json", new.data(number).to_str().unwrap()]));
        let snapshot = &checked["snapshots"][0];
        assert_eq!(snapshot["chain"], made["chain"], "{checked}");
        assert!(snapshot["index"].as_u64() > later["index"].as_u64(), "fencing tokens rise: {checked}");
        assert_eq!(checked["peers"][0]["first"].as_u64(), snapshot["index"].as_u64().map(|index| index + 1));
    }
    assert_eq!(path.metadata().unwrap().len(), made["size_bytes"].as_u64().unwrap());
}

#[test]
fn a_session_does_not_continue_in_a_cluster_that_is_restored_under_its_name() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let (peers, (_, file)) = (nodes.peers("kv"), backup_file(&nodes, "backup"));
    let peer = peers[0].to_string();
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();

    // The session's task runs only inside `block_on`, so it is paused during the commands.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let connect = async { Session::connect(Client::new(credentials).unwrap(), peers, Duration::from_secs(600)).await };
    let (session, _notices) = runtime.block_on(connect).unwrap();
    let session = KvSession::new(session);
    runtime.block_on(session.put_ephemeral("lock", "held")).unwrap();
    nodes.run_ok(&["backup", &peer, &file]);
    nodes.run_ok(&["delete", "--yes", &peer]);
    restore(&nodes, "kv", &file, &[]);

    let error = runtime.block_on(session.get("lock")).unwrap_err();
    assert!(matches!(error, KvError::InSession(SessionFailure::Ended(Ending::Expired))), "{error:?}");
    assert_eq!(nodes.run_ok(&["kv", "get", &peer, "lock"]), "held");
}

#[test]
fn a_damaged_backup_and_a_client_without_admin_access_are_refused() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["kv", "put", &peer, "key", "value"]);
    let (path, file) = backup_file(&nodes, "backup");

    let refused = nodes.run_err(1, &["backup", "--as", "alice", &peer, &file]);
    assert!(refused.contains("alice") && !path.exists(), "{refused}");
    nodes.run_ok(&["access", &peer, "--grant", "alice=admin"]);
    nodes.run_ok(&["backup", "--as", "alice", &peer, &file]);
    let elsewhere = nodes.peers("other")[0].to_string();
    let refused = nodes.run_err(1, &["create", "--as", "alice", "--from", &file, &elsewhere]);
    assert!(refused.contains("needs an admin certificate"), "{refused}");

    let whole = fs::read(&path).unwrap();
    let (damaged, damaged_file) = backup_file(&nodes, "damaged");
    let mut altered = whole.clone();
    altered[whole.len() / 2] ^= 1;
    for (bytes, reason) in [(&whole[..whole.len() - 1], "it is cut short"), (&altered[..], "it is damaged")] {
        fs::write(&damaged, bytes).unwrap();
        for command in
            [&["backup", "check", damaged_file.as_str()][..], &["create", "--from", &damaged_file, &elsewhere]]
        {
            let refused = nodes.run_err(1, command);
            assert!(refused.contains(reason), "{refused}");
        }
    }
    let refused = nodes.run_err(1, &["create", "--from", &file, &peer]);
    assert!(refused.contains("the cluster was not created"), "a peer of this name exists: {refused}");
    assert!(nodes.status(&nodes.peers("other")[0]).is_none());

    // Leftovers from rejected backups do not block a valid one, which can also come through a pipe.
    let shell = format!("$ZRAFT backup {peer} - | $ZRAFT create --from - {elsewhere}");
    let mut piped = Command::new("sh");
    piped.args(["-c", &shell]).env("ZRAFT", env!("CARGO_BIN_EXE_zraft")).env("ZRAFT_CERTS", nodes.certs());
    let output = piped.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert_eq!(nodes.run_ok(&["kv", "get", &elsewhere, "key"]), "value");
}

#[test]
fn archived_snapshots_and_stopped_nodes_become_clusters_too() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "snapshot_backup = true");
    nodes.create("kv", "kv", &["--max-log-count", "20"]);
    let peer = nodes.peers("kv")[0].to_string();
    let put = |key: &str| nodes.run_ok(&["kv", "put", &peer, key, "value"]);
    (0..30).for_each(|number| drop(put(&format!("early {number}"))));
    let data = nodes.data(0).to_str().unwrap().to_owned();
    let archived = until_some("a snapshot is archived", || {
        let running = nodes.status(&nodes.peers("kv")[0])?;
        let dir = nodes.data(0).join("snapshots/archive").join(running["cluster"].as_str()?);
        let peer = fs::read_dir(dir.join(format!("{:0>16}", running["incarnation"].as_str()?))).ok()?;
        let mut files = peer.map(|file| file.unwrap().path());
        files.find(|path| path.extension().is_some_and(|extension| extension == "snap"))
    });
    put("late");
    let (_, file) = backup_file(&nodes, "backup");
    let refused = nodes.run_err(2, &["store", "backup", &data, "kv", &file]);
    assert!(refused.contains("in use by a running node"), "{refused}");
    assert!(nodes.terminate(0));
    let output = nodes.zraft(&["store", "backup", &data, "kv", &file]);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("WARNING: this backup has what one node had"));
    nodes.start_node_with(0, "snapshot_backup = true");

    restore(&nodes, "stopped", &file, &[]);
    let stopped = nodes.peers("stopped")[0].to_string();
    assert_eq!(nodes.run_ok(&["kv", "get", &stopped, "late"]), "value");

    let archived = archived.to_str().unwrap();
    let elsewhere = nodes.peers("archived")[0].to_string();
    let checked = json(&nodes.run_ok(&["backup", "check", "--json", archived]));
    let refused = nodes.run_err(2, &["create", "--from", archived, &elsewhere]);
    assert!(refused.contains(checked["backend"].as_str().unwrap()), "{refused}");
    let refused = nodes.run_err(2, &["create", "--from", archived, "--backend", "counter", &elsewhere]);
    assert!(refused.contains("create the cluster with its own backend"), "{refused}");
    restore(&nodes, "archived", archived, &["--backend", "kv"]);
    assert_eq!(nodes.run_ok(&["kv", "get", &elsewhere, "early 1"]), "value");
    nodes.run_err(5, &["kv", "get", &elsewhere, "late"]);
}

#[test]
fn a_backup_is_no_faster_than_its_rate_limit() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    runtime().block_on(async {
        let kv = nodes.kv("kv");
        for key in 0..8 {
            kv.put([key], vec![key; 512 << 10]).await.unwrap();
        }
    });
    let (peer, (_, file)) = (nodes.peers("kv")[0].to_string(), backup_file(&nodes, "kv.backup"));
    assert!(nodes.run_err(2, &["backup", &peer, &file, "--max-rate", "32"]).contains("at least 1MiB"));
    let begun = Instant::now();
    nodes.run_ok(&["backup", &peer, &file, "--max-rate", "2MiB"]);
    // There is no delay after the last chunk.
    assert!(begun.elapsed() >= Duration::from_millis(1750), "{:?}", begun.elapsed());
    nodes.run_ok(&["backup", "check", &file]);
}

#[test]
fn a_restore_with_timers_off_runs_no_overdue_timer() {
    let mut nodes = Nodes::start(1);
    nodes.create("seats", "seats", &[]);
    let peer = nodes.peers("seats")[0].to_string();
    let held = json(&nodes.run_ok(&["call", "--json", &peer, "hold", "gig", "1"]));
    let timer = json(&nodes.run_ok(&["timers", "--json", &peer]));
    nodes.run_ok(&["timers", &peer, "--run", timer["name"].as_str().unwrap()]);
    assert!(nodes.terminate(0));

    // The backup ends at the entry that has made the timer due.
    let end = (held["index"].as_u64().unwrap() + 1).to_string();
    let (_, file) = backup_file(&nodes, "backup");
    let saved = nodes.zraft(&["store", "backup", nodes.data(0).to_str().unwrap(), "seats", &file, "--to", &end]);
    assert!(saved.status.success(), "{saved:?}");
    nodes.start_node_with(0, "");
    restore(&nodes, "copy", &file, &["--timers", "off"]);
    assert_eq!(nodes.run_ok(&["query", &nodes.peers("copy")[0].to_string(), "free", "gig"]), "99");
}

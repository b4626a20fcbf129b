//! Tests that commands pass arbitrary bytes in and out.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use zraft::client::{KvSession, Notice, Session};

use crate::harness::{MAX_WAIT, Nodes, runtime};

#[test]
fn values_and_files_come_out_as_they_went_in_and_lists_tell_where_they_end() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();

    // An argument in the value's position is the value, even if it looks like a flag.
    for value in ["-7", "-h", "--json", "--help"] {
        nodes.run_ok(&["kv", "put", &peer, "k", value]);
        assert_eq!(nodes.zraft(&["kv", "get", &peer, "k"]).stdout, value.as_bytes());
    }

    // A file with invalid UTF-8 and no trailing newline.
    let content = [&b"a\r\n\xff\x00\x1b[31m"[..], &[7; 100_000]].concat();
    let path = nodes.folder().join("file");
    std::fs::write(&path, &content).unwrap();
    let put = Command::new(env!("CARGO_BIN_EXE_zraft"))
        .args(["kv", "put", &peer, "k\tx", "-"])
        .env("ZRAFT_CERTS", nodes.certs())
        .stdin(File::open(&path).unwrap())
        .output()
        .unwrap();
    assert!(put.status.success(), "{}", String::from_utf8_lossy(&put.stderr));
    assert!(nodes.zraft(&["kv", "get", &peer, "k\tx"]).stdout == content, "the file has changed");

    // Each entry takes one line, and the command reports when a limit truncates the list.
    nodes.run_ok(&["kv", "put", &peer, "k\tx", "a\nb"]);
    assert_eq!(nodes.run_ok(&["kv", "list", &peer]), "k\t--help\nk\\tx\ta\\nb");
    let cut = nodes.zraft(&["kv", "list", &peer, "--limit", "1"]);
    assert_eq!(cut.stdout, b"k\t--help\n");
    assert!(String::from_utf8_lossy(&cut.stderr).contains("more keys"));

    // An oversized write is never sent, so its outcome is known.
    std::fs::write(&path, vec![7; 2 << 20]).unwrap();
    let put = Command::new(env!("CARGO_BIN_EXE_zraft"))
        .args(["write", &peer, "-"])
        .env("ZRAFT_CERTS", nodes.certs())
        .stdin(File::open(&path).unwrap())
        .output()
        .unwrap();
    assert_eq!(put.status.code(), Some(1), "{}", String::from_utf8_lossy(&put.stderr));

    runtime().block_on(async {
        let kv = nodes.kv("kv");
        let page = kv.page("k", None, 1).await.unwrap();
        assert!(page.more && page.entries[0].key == b"k");
        let rest = kv.page("k", Some(b"k"), 5).await.unwrap();
        assert!(!rest.more && rest.entries[0].key == b"k\tx" && rest.entries.len() == 1);

        // One trigger watches all keys with a prefix, also those that do not exist yet.
        let connecting = Session::connect(nodes.client(), nodes.peers("kv"), Duration::from_secs(20));
        let (session, mut notices) = connecting.await.unwrap();
        let session = KvSession::new(session);
        let watched = session.watch_prefix("users/", usize::MAX).await.unwrap();
        assert!(watched.page.entries.is_empty() && !watched.page.more);
        kv.put("users/ann", "1").await.unwrap();
        let notice = tokio::time::timeout(MAX_WAIT, notices.next()).await.expect("the trigger fires");
        assert!(matches!(notice, Some(Notice::Fired { trigger, .. }) if trigger == watched.trigger), "{notice:?}");
    });
}

#[test]
fn probes_tell_by_exit_code_whether_a_node_answers_and_a_cluster_serves() {
    let mut nodes = Nodes::start(2);
    nodes.create("kv", "kv", &["--default-access", "none"]);
    nodes.run_ok(&["cert", "client", "probe"]);
    let (node, peer) = (nodes.address(0).to_string(), nodes.peers("kv")[0].to_string());
    // The long timeout is for slow machines.
    let probe = |target: &str| nodes.zraft(&["health", target, "--as", "probe", "--timeout-ms", "20000"]).status.code();
    assert_eq!((probe(&node), probe(&peer)), (Some(0), Some(0)));
    assert_eq!(probe(&peer.replace("kv@", "other@")), Some(5));
    // A probe on the node's own machine needs neither an address nor another certificate.
    let own_certificate = node.replace(':', "-");
    let own_probe = Command::new(env!("CARGO_BIN_EXE_zraft"))
        .args(["health", "--as", &own_certificate, "--timeout-ms", "20000"])
        .envs([("ZRAFT_CERTS", nodes.certs().as_os_str()), ("ZRAFT_NODE", node.as_ref())])
        .output()
        .unwrap();
    assert!(own_probe.status.success(), "{own_probe:?}");
    let all = format!("{node},{}", nodes.address(1));
    let mut of_all = nodes.command(&["health", "--timeout-ms", "20000"]);
    assert!(of_all.env("ZRAFT_NODES", &all).output().unwrap().status.success());

    nodes.kill(1);
    let mut of_all = nodes.command(&["health"]);
    assert_eq!(of_all.env("ZRAFT_NODES", &all).output().unwrap().status.code(), Some(4));
    let refused = nodes.zraft(&["health", &peer, "--as", "probe"]);
    assert!(matches!(refused.status.code(), Some(1 | 4)), "half of the peers are no majority: {refused:?}");
    nodes.run_ok(&["health", &node, "--timeout-ms", "20000"]);
    // A call that times out reports the underlying reason, rather than that its last attempt had no time left.
    let refused = nodes.run_err(4, &["kv", "get", &peer, "k", "--timeout-ms", "3000"]);
    assert!(refused.contains("no leader") && !refused.contains("within 0 ms"), "{refused}");
}

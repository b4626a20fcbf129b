//! Tests a node whose standard error nobody reads, as when a log collector stalls.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::sync::{Arc, mpsc};

use serde_json::Value;
use tokio::task::JoinSet;
use zraft_test_support::shell;

use crate::harness::{MAX_WORK, Nodes, runtime};

const WRITERS: usize = 64;

/// Starts a node that logs about 1 KB for each write into a pipe, and writes. Also returns the unread end of the pipe.
fn write_while_stalled(writes: usize) -> (Nodes, File) {
    let mut nodes = Nodes::prepare(1);
    let pipe = nodes.folder().join("stderr").display().to_string();
    shell::run("mkfifo", &[&pipe]).unwrap();
    let wrapper = ["sh", "-c", r#"ZRAFT_LOG=zraft::request=debug exec "$@" 2<>"$0""#, &pipe];
    nodes.start_node_under(&wrapper, 0, "log_format = 'json'");
    nodes.create("kv", "kv", &[]);

    runtime().block_on(async {
        let kv = Arc::new(nodes.kv("kv"));
        let mut writers = JoinSet::new();
        for _ in 0..WRITERS {
            let kv = Arc::clone(&kv);
            writers.spawn(async move {
                for _ in 0..writes / WRITERS {
                    kv.put("key", "value").await.unwrap();
                }
            });
        }
        writers.join_all().await;
    });
    (nodes, File::open(pipe).unwrap())
}

#[test]
fn a_node_serves_and_then_reports_how_many_lines_it_has_dropped() {
    let (_nodes, pipe) = write_while_stalled(8_000);

    let (found, warning) = mpsc::channel();
    std::thread::spawn(move || {
        let mut lines = BufReader::new(pipe).lines().map(|line| line.unwrap().parse::<Value>().unwrap());
        found.send(lines.find(|line| line["target"] == "zraft::log_gap"))
    });
    let warning = warning.recv_timeout(MAX_WORK).unwrap().unwrap();
    assert!(warning["lines"].as_u64() > Some(1_000), "{warning}");
}

#[test]
fn a_node_stops_without_waiting_for_the_reader() {
    let (mut nodes, _pipe) = write_while_stalled(500);
    assert!(nodes.terminate(0));
}

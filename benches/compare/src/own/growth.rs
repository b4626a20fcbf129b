//! Measures the cost of a write in a cluster with a long log, many idle sessions or many idle triggers.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use zraft::client::{Client, KvQuery, Notices, Session, SessionOptions};
use zraft_test_support::waiting::runtime;

use super::{Compared, compare, drive, warm_up_cluster, writes};
use crate::processes::MAX_WAIT;
use crate::zraft_nodes::Zraft;

const CLIENTS: usize = 256;
const SESSIONS: usize = 10_000;
const TRIGGERS: usize = 100_000;
const TRIGGERS_A_SESSION: usize = 1_000;
/// How long to write to build the long log before the measurement.
const LONG_LOG: Duration = Duration::from_secs(60);
/// The number of sessions per connection, which is bounded by its stream limit.
const SESSIONS_A_CONNECTION: usize = 500;
const OPENED_AT_ONCE: usize = 100;

pub fn measure(zraft: &Zraft) {
    for name in ["empty", "long", "sessions", "triggers"] {
        zraft.create(name, "kv");
    }
    for name in ["empty", "sessions", "triggers"] {
        warm_up_cluster(zraft, name);
    }
    let written = drive(zraft, vec![zraft.peers("long")], &writes(CLIENTS, LONG_LOG)).writes.count();
    report(zraft, "long", &format!("{written} entries in its log before"));
    {
        let _idle = Idle::start(zraft, "sessions", SESSIONS, 0);
        report(zraft, "sessions", &format!("{SESSIONS} idle sessions"));
    }
    let _idle = Idle::start(zraft, "triggers", TRIGGERS / TRIGGERS_A_SESSION, TRIGGERS_A_SESSION);
    report(zraft, "triggers", &format!("{TRIGGERS} idle triggers"));
}

fn report(zraft: &Zraft, name: &str, has: &str) {
    let Compared { first: empty, second: full, ratio } = compare(
        CLIENTS,
        |plan| drive(zraft, vec![zraft.peers("empty")], plan),
        |plan| drive(zraft, vec![zraft.peers(name)], plan),
    );
    println!(
        "writes of {CLIENTS} clients: {full:.0} a second with {has}, {empty:.0} without: the cost of a write times {:.2}",
        1.0 / ratio
    );
}

/// Keeps idle sessions open on a dedicated thread until it is dropped.
struct Idle {
    end: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Idle {
    fn start(zraft: &Zraft, name: &str, sessions: usize, triggers: usize) -> Self {
        let (peers, credentials) = (zraft.peers(name), zraft.credentials.clone());
        let (end, ended) = tokio::sync::oneshot::channel();
        let (opened, ready) = std::sync::mpsc::channel();
        let work = async move {
            let connect = |_| Client::new(credentials.clone()).expect("a socket can be had");
            let connections: Vec<_> = (0..sessions.div_ceil(SESSIONS_A_CONNECTION)).map(connect).collect();
            let mut kept = Vec::with_capacity(sessions);
            let mut opening = JoinSet::new();
            for number in 0..sessions {
                if opening.len() >= OPENED_AT_ONCE {
                    kept.extend(opening.join_next().await.map(|opened| opened.expect("it is opened")));
                }
                let (client, peers) = (connections[number % connections.len()].clone(), peers.clone());
                opening.spawn(async move { open(client, peers, number, triggers).await });
            }
            kept.extend(opening.join_all().await);
            opened.send(()).expect("`start` waits");
            // An error means that the sender was dropped, which is also a signal to stop.
            let _ = ended.await;
        };
        let thread = std::thread::spawn(move || runtime().block_on(work));
        ready.recv().expect("sessions can be opened");
        Self { end: Some(end), thread: Some(thread) }
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the sessions are dropped");
        }
    }
}

/// Opens a session with triggers on keys that are never written.
async fn open(client: Client, peers: Vec<zraft::types::PeerId>, number: usize, triggers: usize) -> (Session, Notices) {
    let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
    let opened = Session::connect_with(client, peers, MAX_WAIT, options).await;
    let (session, notices) = opened.expect("a session can be opened");
    for trigger in 0..triggers {
        let key = format!("still-{number}-{trigger}").into_bytes();
        let query: Bytes = zraft::codec::encode(&KvQuery::Get { key }).into();
        session.query_watch(query).await.expect("a trigger can be armed");
    }
    (session, notices)
}

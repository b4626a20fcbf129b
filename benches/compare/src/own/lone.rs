//! Compares the write latency of a single client with its lower bound. That bound is one commit, since the leader and a
//! follower commit in parallel, plus two round trips: to the leader, and from there to a follower. The reference is a
//! commit of redb, the database that holds the log. A node's own commit is faster, since it goes to the WAL first.

use std::collections::BTreeMap;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use bytes::Bytes;
use redb::{Database, TableDefinition};
use zraft::raft::{Configuration, Entry, Payload, Write, WriteToken};
use zraft::store::{Operation, PurgeLimits, StorageEngine, StoreOptions, SystemDisk};
use zraft::transport::{Credentials, Endpoint, EndpointOptions, FrameReader, FrameWriter, Limits, Protocol, TlsFiles};
use zraft::types::{Incarnation, Index, NodeAddr, Term};
use zraft_test_support::launch::free_port;
use zraft_test_support::waiting::runtime;

use super::{us, writes};
use crate::processes::RunDir;
use crate::table::median;
use crate::zraft_nodes::{FIRST, Zraft};
use crate::{DURATION, VALUE_BYTES};

const COMMITS: u64 = 1_000;
const ROUND_TRIPS: usize = 5_000;
/// The size of a key plus the overhead of an entry.
const AROUND_VALUE_BYTES: usize = 40;
const MAX_FRAME_BYTES: usize = 4096;
const CACHE_BYTES: usize = 64 << 20;

pub fn measure(zraft: &Zraft, run_dir: &RunDir) {
    let write = super::drive(zraft, vec![zraft.peers(FIRST)], &writes(1, DURATION)).writes.percentile(50.0);
    let redb = redb_commit(run_dir);
    let [alone, two, three] = [1, 2, 3].map(|nodes| commits(run_dir, nodes));
    let round_trip = round_trip(zraft);
    let ratio = |commit: f64| us(write) / (commit + 2.0 * round_trip);
    println!(
        "a lone write: p50 {:.0} us; a commit of redb: {redb:.0} us; a round trip: {round_trip:.0} us; \
         ratio to a commit and two round trips: {:.2}\n\
         a commit of a node's store: {alone:.0} us (two at a time {two:.0}, three {three:.0}); \
         ratio with that {:.2} (with three {:.2})",
        us(write),
        ratio(redb),
        ratio(alone),
        ratio(three),
    );
}

/// Returns the median time of a durable redb transaction that adds one entry, in microseconds.
fn redb_commit(run_dir: &RunDir) -> f64 {
    const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
    let database = Database::create(run_dir.make("redb").join("log.redb")).expect("a database can be created");
    let commit = |number: u64| {
        let began = Instant::now();
        let transaction = database.begin_write().expect("there is no other writer");
        let entry = [number as u8; VALUE_BYTES + AROUND_VALUE_BYTES];
        let mut table = transaction.open_table(TABLE).expect("it has one type");
        table.insert(number, entry.as_slice()).expect("the disk works");
        drop(table);
        transaction.commit().expect("the disk works");
        us(began.elapsed())
    };
    median((0..COMMITS).map(commit).collect())
}

/// Returns the median time to commit one entry while `stores` stores commit concurrently, in microseconds. The three
/// nodes share this machine's disk in the same way.
fn commits(run_dir: &RunDir, stores: usize) -> f64 {
    let barrier = Barrier::new(stores);
    let medians = std::thread::scope(|scope| {
        let store = |number| {
            let dir = run_dir.make(&format!("commits-{stores}-{number}"));
            let barrier = &barrier;
            scope.spawn(move || {
                let options = StoreOptions {
                    log_dir: dir.join("log"),
                    snapshot_dir: dir.join("snapshots"),
                    node: "127.0.0.1:1".parse().expect("an address"),
                    cache_bytes: CACHE_BYTES,
                    max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
                    snapshot_backup_count: 0,
                };
                let disk = Arc::new(SystemDisk);
                let (mut engine, _) =
                    StorageEngine::open(disk, &options, PurgeLimits::default()).expect("a store can be opened");
                let (peer, node) = (Incarnation(1), "kv@127.0.0.1:1".parse().expect("a peer"));
                let bootstrap = Write::bootstrap(Configuration::of(BTreeMap::from([(peer, node)])), 0);
                let create = Operation::Create { incarnation: peer, record: Bytes::new(), bootstrap };
                engine.commit(vec![create]).expect("a store can be written");
                let commit = |number: u64| {
                    let payload = Payload::Data(vec![number as u8; VALUE_BYTES + AROUND_VALUE_BYTES].into());
                    let entry = Entry { index: Index(number + 2), term: Term(1), time_ms: 0, payload };
                    let write = Write { entries: vec![entry], ..Write::new(WriteToken(number + 1)) };
                    barrier.wait();
                    let began = Instant::now();
                    engine.commit(vec![Operation::Write(peer, write)]).expect("a store can be written");
                    us(began.elapsed())
                };
                median((0..COMMITS).map(commit).collect())
            })
        };
        let threads: Vec<_> = (0..stores).map(store).collect();
        threads.into_iter().map(|thread| thread.join().expect("a store can be written")).collect::<Vec<_>>()
    });
    median(medians)
}

/// Returns the median time of a round trip on an open QUIC stream, in microseconds.
fn round_trip(zraft: &Zraft) -> f64 {
    // The server runs in this process, with its own node certificate.
    let address = format!("127.0.0.1:{}", free_port());
    zraft.certify(&address);
    let node: NodeAddr = address.parse().expect("an address");
    let stem = address.replace(':', "-");
    let credentials = Credentials::load(&TlsFiles::in_folder(&zraft.certs, &stem)).expect("they were just made");
    let client = zraft.credentials.clone();
    let serve = std::thread::spawn(move || runtime().block_on(echo(&node, credentials)));
    let address: NodeAddr = address.parse().expect("an address");
    let took = runtime().block_on(async {
        let endpoint = Endpoint::client(client).expect("a socket can be had");
        let deadline = Instant::now() + Duration::from_secs(5);
        let connection = loop {
            match endpoint.connect(&address, Protocol::Client).await {
                Ok(connection) => break connection,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        };
        let (send, recv) = connection.open_bi().await.expect("a stream can be had");
        let (mut writer, mut reader) =
            (FrameWriter::new(send, MAX_FRAME_BYTES), FrameReader::new(recv, MAX_FRAME_BYTES));
        let request = [0; VALUE_BYTES + AROUND_VALUE_BYTES];
        let mut took = Vec::with_capacity(ROUND_TRIPS);
        for _ in 0..ROUND_TRIPS {
            let began = Instant::now();
            writer.write(&request).await.expect("it is sent");
            reader.next().await.expect("it is answered").expect("it is answered");
            took.push(us(began.elapsed()));
        }
        writer.finish();
        took
    });
    serve.join().expect("the echo ends");
    median(took)
}

/// Echoes the frames of one stream.
async fn echo(node: &NodeAddr, credentials: Credentials) {
    let listen = node.to_string().parse().expect("an address");
    let options = EndpointOptions { listen, credentials, limits: Limits::default() };
    let endpoint = Endpoint::server(options).expect("the port is free");
    let incoming = endpoint.accept().await.expect("a connection comes");
    let (send, recv) = incoming.connection.accept_bi().await.expect("a stream comes");
    let (mut writer, mut reader) = (FrameWriter::new(send, MAX_FRAME_BYTES), FrameReader::new(recv, MAX_FRAME_BYTES));
    while let Ok(Some(frame)) = reader.next().await {
        writer.write(&frame).await.expect("it is sent");
    }
}

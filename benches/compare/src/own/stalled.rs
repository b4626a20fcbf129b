//! Measures the memory of a node while a consumer has stopped reading and the writes continue.
//!
//! It is compared with a node without consumers. Each case has a new node, because a process keeps memory that it has freed.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;
use zraft::client::{Client, LightSession, Start};
use zraft::load::Plan;
use zraft_test_support::judge::judge;
use zraft_test_support::waiting::runtime;

use super::writes;
use crate::comparison::System as _;
use crate::http;
use crate::processes::RunDir;
use crate::ticker::{self, Action, STREAM, Ticker};
use crate::zraft_nodes::{Zraft, patient};

const CLUSTER: &str = "ticker";
const CLIENTS: usize = 64;
/// Large enough that a node that kept the unread events would stand out.
const VALUE_BYTES: usize = 1 << 10;
/// All nodes get the same writes, because their memory also depends on how much they have logged.
const WRITES_PER_SECOND: f64 = 8_000.0;
const PERIOD: Duration = Duration::from_secs(20);

/// The time for what is in flight to arrive.
const SETTLING: Duration = Duration::from_secs(1);

/// How much the consumer may add to the peak, as a share of the events that it has not read. The peaks of equal nodes differ
/// too, but a queue without a bound would add all of them.
const MAX_GROWTH_PERCENT: f64 = 25.0;

/// The results of a period.
struct Period {
    events_mib: f64,
    /// Of the node's resident memory.
    peak_mib: f64,
}

pub fn measure(binary: &Path) {
    let alone = on_new_node(binary, |zraft| write(zraft, "no consumer"));
    let quic = on_new_node(binary, over_quic);
    let http = on_new_node(binary, |zraft| over_http(zraft).expect("the node serves HTTP"));

    for (name, stalled) in [("QUIC", quic), ("server-sent events", http)] {
        let growth = 100.0 * (stalled.peak_mib - alone.peak_mib) / stalled.events_mib;
        let target = format!("over {name}, the peak grows by at most {MAX_GROWTH_PERCENT} % of the unread events");
        judge(&target, growth, " %", growth <= MAX_GROWTH_PERCENT);
    }
}

fn on_new_node(binary: &Path, case: impl FnOnce(&Zraft) -> Period) -> Period {
    let run_dir = RunDir::new();
    let zraft = Zraft::start_nodes(&run_dir, binary, 1, http::settings);
    zraft.create(CLUSTER, ticker::FILE);
    write(&zraft, "warm-up");
    std::thread::sleep(SETTLING);
    case(&zraft)
}

/// Writes events for a period.
fn write(zraft: &Zraft, name: &str) -> Period {
    let node = zraft.nodes()[0].usage();
    node.forget_peak();
    let plan = Plan {
        warm_up: Duration::ZERO,
        rate: Some(WRITES_PER_SECOND),
        value_bytes: VALUE_BYTES,
        ..writes(CLIENTS, PERIOD)
    };
    let (measured, _) = zraft.time(&Ticker { zraft, cluster: CLUSTER, action: Action::PutAndEmit }, &plan);
    assert_eq!(measured.failed(), 0, "{:?}", measured.failures);

    let [events, peak, end] = [measured.writes.count() * VALUE_BYTES as u64, node.peak_memory(), node.memory()]
        .map(|bytes| bytes as f64 / f64::from(1 << 20));
    println!("{name}: {events:.0} MiB of events; the node has {peak:.0} MiB at its peak, and {end:.0} at the end");
    Period { events_mib: events, peak_mib: peak }
}

/// The consumer leaves a request for events pending, and its connection stays alive.
fn over_quic(zraft: &Zraft) -> Period {
    let runtime = runtime();
    let mut events = runtime.block_on(async {
        let client = Client::new(zraft.credentials.clone()).expect("a client can be created");
        let session = LightSession::with_options(client, zraft.peers(CLUSTER), patient());
        session.events(STREAM, Start::Now).await.expect("the stream can be followed")
    });

    let period = {
        let mut pending = pin!(events.next());
        let early = runtime.block_on(async { timeout(SETTLING, &mut pending).await });
        assert!(early.is_err(), "nobody writes, but the consumer got {early:?}");
        std::thread::scope(|scope| {
            let (report, reported) = oneshot::channel();
            scope.spawn(|| report.send(write(zraft, "a stalled consumer over QUIC")));
            runtime.block_on(reported).expect("the writes succeed")
        })
    };

    match runtime.block_on(events.next()) {
        Ok(_) => println!("  it can continue"),
        Err(error) => println!("  it then gets: {error}"),
    }
    period
}

/// The consumer reads the status line of the response, and then nothing.
fn over_http(zraft: &Zraft) -> io::Result<Period> {
    let (address, token) = (zraft.peers(CLUSTER)[0].node().to_string(), zraft.token("bench"));
    let mut stream = TcpStream::connect(&address)?;
    let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}\r\nAccept: text/event-stream\r\n");
    stream.write_all(format!("GET /v1/{CLUSTER}/streams/{STREAM} HTTP/1.1\r\n{headers}\r\n").as_bytes())?;
    let (mut response, mut status) = (BufReader::new(stream), String::new());
    response.read_line(&mut status)?;
    assert!(status.starts_with("HTTP/1.1 200"), "{status}");

    let period = write(zraft, "a stalled consumer over server-sent events");

    response.get_ref().set_read_timeout(Some(SETTLING))?;
    let mut unread = Vec::new();
    let is_open = io::copy(&mut response, &mut unread).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
    let state = if is_open { "open" } else { "closed" };
    println!("  it then reads {} KiB, and its connection is {state}", unread.len() >> 10);
    Ok(period)
}

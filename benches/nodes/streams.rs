//! Measures what 10,000 event streams cost a node, and how fast it answers probes and calls while they are open.
//! The scenario `broadcast` measures how soon one change reaches all of them.
//!
//! Each stream has its own connection and user, like browser tabs behind a proxy. All connect to the first of three
//! nodes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use zraft::transport::token::{SigningKey, TokenClaims};
use zraft_test_support::judge::judge;
use zraft_test_support::usage::Process;

use crate::harness::{MAX_WAIT, Nodes};

const NODES: usize = 3;
const STREAMS: usize = 10_000;
/// The number of threads that open streams concurrently.
const OPENERS: usize = 8;
/// The number of seats per event, which bounds the number of calls that change its answer.
const SEATS: usize = 100;
const MAX_CALLS: usize = 1_000;
/// The number of changes that all streams receive. They end before the first hold expires.
const BROADCASTS: usize = 21;
/// With this pause, the calls span the 15 s in which each stream gets a keep-alive comment.
const CALL_PAUSE: Duration = Duration::from_millis(15);
const PROBE_PAUSE: Duration = Duration::from_millis(10);

const MOST_MS: f64 = 50.0;
const MOST_KIB: f64 = 50.0;
const MOST_BROADCAST_MS: f64 = 300.0;

struct Scenario {
    name: &'static str,
    has_tls: bool,
    /// The number of streams that each call updates.
    streams_per_event: usize,
}

const SCENARIOS: [Scenario; 3] = [
    Scenario { name: "plain", has_tls: false, streams_per_event: 10 },
    Scenario { name: "tls", has_tls: true, streams_per_event: 10 },
    Scenario { name: "broadcast", has_tls: false, streams_per_event: STREAMS },
];

/// Runs the named scenario, or all of them. Prints the results and returns whether the targets are met.
pub fn measure(dir: &Path, name: &str) -> bool {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let chosen = SCENARIOS.iter().filter(|scenario| name.is_empty() || scenario.name == name);
    let held: Vec<_> = chosen.map(|scenario| measure_one(&dir.join(scenario.name), scenario)).collect();
    assert!(!held.is_empty(), "there is no scenario '{name}'");
    !held.contains(&false)
}

fn measure_one(dir: &Path, scenario: &Scenario) -> bool {
    let nodes = start(dir, scenario);
    let (browsers, node) = (Browsers::of(&nodes, scenario), Process(nodes.process_id(0)));
    let events = STREAMS / scenario.streams_per_event;
    // The first requests load the service and open the connections between the nodes.
    drop(browsers.watch(STREAMS, events));
    browsers.hold(STREAMS, events);

    let (before, began) = (node.memory(), Instant::now());
    let mut streams: Vec<_> = std::thread::scope(|scope| {
        let browsers = &browsers;
        let open =
            move |first| (first..STREAMS).step_by(OPENERS).map(move |user| (user, browsers.watch(user, user % events)));
        let openers: Vec<_> = (0..OPENERS).map(|first| scope.spawn(move || open(first).collect::<Vec<_>>())).collect();
        openers.into_iter().flat_map(|opener| opener.join().unwrap()).collect()
    });
    println!("{}: {STREAMS} streams opened in {:.1} s", scenario.name, began.elapsed().as_secs_f64());

    if events == 1 {
        return measure_broadcast(&browsers, &mut streams);
    }
    let (call_times, probe_times) = std::thread::scope(|scope| {
        let calling = scope.spawn(|| {
            let call = |number| timed(CALL_PAUSE, || browsers.hold(number, number % events));
            (0..MAX_CALLS).map(call).collect::<Vec<_>>()
        });
        let probe = || timed(PROBE_PAUSE, || browsers.request("GET /livez", "", ""));
        let probe_times: Vec<_> = std::iter::from_fn(|| (!calling.is_finished()).then(probe)).collect();
        (calling.join().unwrap(), probe_times)
    });
    // Check that every stream is still open and has received the last update.
    let last = format!("data: {}\n", SEATS - MAX_CALLS / events);
    streams
        .iter_mut()
        .for_each(|(user, stream)| read_until(stream, &last).unwrap_or_else(|read| panic!("{user}: {read}")));

    let kib = node.memory().saturating_sub(before) as f64 / 1024.0 / STREAMS as f64;
    let (probe_ms, call_ms) = (p99(probe_times), p99(call_times));
    let is_small = judge("memory of a stream: at most 50 KiB", kib, " KiB", kib <= MOST_KIB);
    let is_alive = judge("p99 of /livez: at most 50 ms", probe_ms, " ms", probe_ms <= MOST_MS);
    judge("p99 of a call: at most 50 ms", call_ms, " ms", call_ms <= MOST_MS) && is_alive && is_small
}

/// Measures the time from the start of a call until this thread has read its effect from every stream.
fn measure_broadcast(browsers: &Browsers, streams: &mut [(usize, Box<dyn Stream>)]) -> bool {
    let mut change = |held: usize| {
        browsers.hold(held, 0);
        let expected = format!("data: {}\n", SEATS - held);
        streams.iter_mut().for_each(|(_, stream)| read_until(stream, &expected).unwrap());
    };
    let mut times: Vec<_> = (1..=BROADCASTS).map(|held| timed(CALL_PAUSE, || change(held))).collect();
    times.sort_by(f64::total_cmp);
    let (median_ms, worst_ms) = (times[BROADCASTS / 2], times[BROADCASTS - 1]);
    println!("       a change reaches the last stream after {median_ms:.0} ms, in the median");
    judge("and in the worst case: at most 300 ms", worst_ms, " ms", worst_ms <= MOST_BROADCAST_MS)
}

fn start(dir: &Path, scenario: &Scenario) -> Nodes {
    let mut nodes = Nodes::prepare(NODES);
    std::fs::create_dir_all(dir).unwrap();
    nodes.keep_data_in(dir);
    nodes.run_ok(&["cert", "token-key"]);
    let tls = if scenario.has_tls { "on" } else { "auto" };
    for number in 0..NODES {
        // HTTP uses the same port number as QUIC.
        let address = nodes.address(number).to_string();
        let settings =
            format!("http_addr = \"{address}\"\nhttp_tls = \"{tls}\"\nhttp_token_keys = \"certs/token.pem\"");
        nodes.start_node_with(number, &settings);
    }
    let peers: Vec<_> = nodes.peers("seats").iter().map(ToString::to_string).collect();
    let words = ["create", "--service", "seats"].into_iter().chain(peers.iter().map(String::as_str));
    nodes.run_ok(&words.collect::<Vec<_>>());
    nodes
}

trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// Sends requests to the first node, each on a new connection.
struct Browsers {
    address: String,
    tls: Option<Arc<ClientConfig>>,
    /// The authorization header of each user.
    authorizations: Vec<String>,
}

impl Browsers {
    fn of(nodes: &Nodes, scenario: &Scenario) -> Self {
        let key = SigningKey::from_pem(&std::fs::read_to_string(nodes.certs().join("token-key.pem")).unwrap()).unwrap();
        let token = |user| key.sign(&TokenClaims::new(&format!("user-{user}"), 1)).unwrap();
        let authorizations = (0..=STREAMS).map(|user| format!("authorization: Bearer {}\r\n", token(user))).collect();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(nodes.certs().join("ca.pem")).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let tls = scenario.has_tls.then(|| Arc::new(config.with_no_client_auth()));
        Self { address: nodes.address(0).to_string(), tls, authorizations }
    }

    /// Opens a stream of an event's free seats, and waits for its first answer.
    fn watch(&self, user: usize, event: usize) -> Box<dyn Stream> {
        let headers = format!("{}accept: text/event-stream\r\n", self.authorizations[user]);
        let mut stream = self.send(&format!("GET /v1/seats/query/free?event=e{event}"), &headers, "");
        read_until(&mut stream, &format!("data: {SEATS}\n")).unwrap();
        stream
    }

    fn hold(&self, user: usize, event: usize) {
        self.request("POST /v1/seats/call/hold", &self.authorizations[user], &format!("[\"e{event}\", 1]"));
    }

    fn request(&self, line: &str, headers: &str, body: &str) {
        let mut stream = self.send(line, &format!("{headers}connection: close\r\n"), body);
        read_until(&mut stream, "HTTP/1.1 200").unwrap();
    }

    fn send(&self, line: &str, headers: &str, body: &str) -> Box<dyn Stream> {
        let socket = TcpStream::connect(&self.address).unwrap();
        socket.set_read_timeout(Some(MAX_WAIT)).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket),
            Some(config) => {
                let server = ServerName::from(socket.peer_addr().unwrap().ip());
                Box::new(StreamOwned::new(ClientConnection::new(Arc::clone(config), server).unwrap(), socket))
            }
        };
        let (host, length) = (&self.address, body.len());
        let request = format!("{line} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\n{headers}\r\n{body}");
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }
}

/// Reads until `expected` has arrived. On failure, the error contains what was read instead.
fn read_until(stream: &mut impl Read, expected: &str) -> Result<(), String> {
    let (mut text, mut buffer) = (String::new(), [0; 4096]);
    let deadline = Instant::now() + MAX_WAIT;
    while !text.contains(expected) {
        match stream.read(&mut buffer) {
            Ok(count @ 1..) if Instant::now() < deadline => text += &String::from_utf8_lossy(&buffer[..count]),
            ended => return Err(format!("{ended:?} after {text}")),
        }
    }
    Ok(())
}

/// Sleeps for `pause`, then returns how long `request` takes, in milliseconds.
fn timed(pause: Duration, request: impl FnOnce()) -> f64 {
    std::thread::sleep(pause);
    let began = Instant::now();
    request();
    began.elapsed().as_secs_f64() * 1e3
}

fn p99(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() * 99 / 100]
}

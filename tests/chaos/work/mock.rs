//! The endpoints of `courier`: a mock that misbehaves and records what arrives, and one that never answers.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::RngExt as _;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use zraft_test_support::chaos::check::requests::FINAL_STATUSES;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::courier::CLUSTER;
use super::http::Head;
use super::worker::Worker;

/// The name of the mock in the nodes' configuration.
pub const ENDPOINT: &str = "carrier";
/// The path that takes pushed events. All others take requests.
pub const PUSH_PATH: &str = "/notes";
/// The path at which each request fails with this status, and is told to wait for this long.
pub const ORDER_PATH: &str = "/orders";
pub const ORDER_STATUS: u16 = 409;
pub const ORDER_RETRY_AFTER: Duration = Duration::from_secs(2);

const SIGNING_SECRET: &str = "whsec_Y2hhb3MgaGFybmVzcywgbm8gc2VjcmV0";
/// How long a node waits for a response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that is cut off does not close its connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BODY_BYTES: usize = 4 << 10;

/// The sockets of both endpoints.
#[derive(Clone)]
pub struct Mock {
    listener: Arc<TcpListener>,
    /// Nothing accepts its connections.
    dead: Arc<TcpListener>,
    /// The highest ID of a pushed event that was accepted.
    pushed: Arc<AtomicU64>,
}

/// What the mock does with a message.
struct Reaction {
    delay: Duration,
    /// `None` hangs up.
    status: Option<u16>,
}

impl Mock {
    /// Listens on two free ports.
    pub fn bind(ip: Ipv4Addr) -> Result<Self, String> {
        let bind = || {
            let listener = TcpListener::bind((ip, 0)).and_then(|it| it.set_nonblocking(true).map(|()| it));
            listener.map(Arc::new).map_err(|error| format!("the mock endpoint cannot listen on {ip}: {error}"))
        };
        Ok(Self { listener: bind()?, dead: bind()?, pushed: Arc::default() })
    }

    /// Returns the lines for a node's configuration. Writes the secret that they name to `dir`.
    pub fn settings(&self, dir: &Path) -> Result<String, String> {
        let secret = dir.join("push.secret");
        std::fs::write(&secret, SIGNING_SECRET).map_err(|error| format!("{}: {error}", secret.display()))?;
        let line = |name: &str, address: io::Result<SocketAddr>| {
            let (address, timeout_ms) = (address.map_err(|error| error.to_string())?, ATTEMPT_TIMEOUT.as_millis());
            Ok::<_, String>(format!(
                "endpoints.{name} = {{ url = \"http://{address}\", clusters = [\"{CLUSTER}\"], \
                 timeout_ms = {timeout_ms}, signing_secret_file = \"{}\" }}\n",
                secret.display()
            ))
        };
        Ok(line(ENDPOINT, self.listener.local_addr())? + &line("post", self.dead.local_addr())?)
    }

    /// Returns whether a pushed event with this ID or a higher one was accepted.
    pub fn has_accepted(&self, id: u64) -> bool {
        self.pushed.load(Ordering::Relaxed) >= id
    }

    /// Serves until the future is dropped.
    pub async fn serve(self, worker: Worker) {
        let listener = self.listener.try_clone().and_then(tokio::net::TcpListener::from_std);
        let listener = listener.expect("the socket is open");
        let (worker, mut connections) = (Arc::new(Mutex::new(worker)), JoinSet::new());
        loop {
            tokio::select! {
                Ok((stream, _)) = listener.accept() => {
                    connections.spawn(self.clone().answer(stream, Arc::clone(&worker)));
                }
                // Faults break connections.
                Some(ended) = connections.join_next() => drop(ended.expect("the mock does not panic")),
                else => {}
            }
        }
    }

    async fn answer(self, stream: TcpStream, worker: Arc<Mutex<Worker>>) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let (head, body) = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await??;
            let reaction = self.receive(&mut worker.lock().unwrap_or_else(PoisonError::into_inner), &head, &body);
            sleep(reaction.delay).await;

            let Some(status) = reaction.status else { return Ok(()) };
            let retry_after = match status {
                429 => "retry-after: 1\r\n".to_owned(),
                ORDER_STATUS => format!("retry-after: {}\r\n", ORDER_RETRY_AFTER.as_secs()),
                _ => String::new(),
            };
            let length = body.len();
            let response = format!("HTTP/1.1 {status} Mock\r\n{retry_after}content-length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await?;
        }
    }

    /// Decides on a message, and records it.
    fn receive(&self, worker: &mut Worker, head: &Head, body: &str) -> Reaction {
        let is_push = head.word(1) == PUSH_PATH;
        let reaction = if head.word(1) == ORDER_PATH {
            Reaction { delay: Duration::ZERO, status: Some(ORDER_STATUS) }
        } else {
            Reaction::choose(worker, is_push)
        };
        let (id, key) = if is_push {
            let event = serde_json::from_str::<Value>(body).unwrap_or_default();
            (event["data"]["id"].as_u64(), head.header("webhook-id"))
        } else {
            (body.parse().ok(), head.header("idempotency-key"))
        };

        let answer = match id.and(key) {
            Some(key) => Answer::Received { key: key.to_owned(), status: reaction.status },
            None => Answer::Broken(format!("a message has no key or a wrong body: {body}")),
        };
        let id = id.unwrap_or_default();
        let call = if is_push { Call::ReceivePush { id } } else { Call::ReceiveRequest { id } };
        worker.record_since(worker.now_ns(), call, Outcome::Ok(answer));
        if is_push && reaction.status == Some(200) {
            self.pushed.fetch_max(id, Ordering::Relaxed);
        }
        reaction
    }
}

impl Reaction {
    fn choose(worker: &mut Worker, is_push: bool) -> Self {
        let [accepted, rejected] = FINAL_STATUSES.map(Some);
        // A push sends one event at a time, and would fall behind with as many failures as requests get.
        let choice = worker.rng.random_range(0..if is_push { 120 } else { 20 });
        let (delay, status) = match choice {
            _ if worker.is_stopped() => (Duration::ZERO, accepted),
            0 => (Duration::ZERO, Some(500)),
            1 => (Duration::ZERO, Some(503)),
            2 => (Duration::ZERO, Some(429)),
            3 => (Duration::ZERO, rejected),
            4 => (Duration::ZERO, None),
            5 => (ATTEMPT_TIMEOUT / 4, None),
            6 => (ATTEMPT_TIMEOUT / 4, accepted),
            // This response races with the node's timeout.
            7 => (ATTEMPT_TIMEOUT, accepted),
            _ => (Duration::ZERO, accepted),
        };
        Self { delay, status }
    }
}

async fn read_message(stream: &mut BufReader<TcpStream>) -> io::Result<(Head, String)> {
    let head = Head::read(stream).await?;
    let length = head.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
    let mut body = vec![0; MAX_BODY_BYTES.min(length)];
    stream.read_exact(&mut body).await?;
    Ok((head, String::from_utf8_lossy(&body).into_owned()))
}

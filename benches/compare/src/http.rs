//! Compares service calls over HTTP with etcd's JSON gateway.
//!
//! Both get the same requests from the same client code: HTTP/1.1 to the leader's node, with one persistent connection
//! per client. A call of `set-capacity` reads and writes a row, where etcd puts a key. A query of `free` reads a row,
//! where etcd reads a key.

use std::path::Path;

use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use zraft::load::{self, LoadClient, Plan, key_name};
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::waiting::{runtime, until_some};

use crate::Arguments;
use crate::comparison::{self, Scenario, System};
use crate::etcd::{self, Etcd};
use crate::period::{Kind, Period};
use crate::processes::RunDir;
use crate::services::call_for_each_key;
use crate::table::Target;
use crate::zraft_nodes::Zraft;

pub const SEATS: &str = "seats";

/// The number of clients. Each has its own connection.
pub const CLIENTS: usize = 64;
const CALL_TARGETS: [Target; 1] = [Target { to: etcd::NAME, must: None, goal: 3.0 }];

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start_nodes(run_dir, binary, settings);
    let seats = Seats::create(&zraft);
    let etcd = arguments.etcd(run_dir).map(Gateway);

    let mut systems: Vec<&dyn System> = vec![&seats];
    systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
    let calls = Scenario::separate(Kind::Writes, CLIENTS, &CALL_TARGETS);
    comparison::run(arguments, &systems, &[calls, Scenario::separate(Kind::Reads, CLIENTS, &[])]);
}

/// The settings of a node that serves HTTP, on the same port number as QUIC.
pub fn settings(address: &str, certs: &Path) -> String {
    format!("http_addr = \"{address}\"\nhttp_token_keys = \"{}/token.pem\"\n", certs.display())
}

/// A cluster of the bundled service `seats`.
pub struct Seats<'a> {
    zraft: &'a Zraft,
    token: String,
}

impl<'a> Seats<'a> {
    /// Creates the cluster [`SEATS`], with an event for each key.
    pub fn create(zraft: &'a Zraft) -> Self {
        zraft.create(SEATS, "seats");
        call_for_each_key(zraft, SEATS, "set-capacity");
        Self { zraft, token: zraft.token("bench") }
    }

    /// The leader's node, as a target of a load.
    pub fn server(&self) -> Server {
        let leader = until_some("an election of zraft", || runtime().block_on(self.zraft.leader(SEATS)));
        Server {
            address: leader,
            authorization: Some(format!("Bearer {}", self.token)),
            write: |key, value| {
                // A varying capacity that exceeds the number of held seats.
                let seats = u32::from_le_bytes([value[0], value[1], value[2], 1]);
                (format!("/v1/{SEATS}/call/set-capacity"), format!("[\"{}\",{seats}]", key_name(key)))
            },
            read: |key| (format!("/v1/{SEATS}/query/free"), format!("[\"{}\"]", key_name(key))),
        }
    }
}

impl System for Seats<'_> {
    fn name(&self) -> &'static str {
        SEATS
    }

    fn about(&self) -> String {
        "zraft, with a bearer token".to_owned()
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.zraft.nodes()
    }

    fn measure(&self, plan: &Plan, _connections: usize) -> Period {
        Period::measure(self.nodes(), &self.server(), plan)
    }
}

/// etcd's JSON gateway.
struct Gateway(Etcd);

impl System for Gateway {
    fn name(&self) -> &'static str {
        etcd::NAME
    }

    fn about(&self) -> String {
        format!("{}, through its JSON gateway", self.0.about())
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.0.nodes()
    }

    fn measure(&self, plan: &Plan, _connections: usize) -> Period {
        let leader = until_some("an election of etcd", || runtime().block_on(self.0.leader()));
        let server = Server {
            address: leader.trim_start_matches("http://").to_owned(),
            authorization: None,
            write: |key, value| {
                let (key, value) = (BASE64.encode(key_name(key).as_bytes()), BASE64.encode(&value[..4]));
                ("/v3/kv/put".to_owned(), format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"))
            },
            read: |key| {
                ("/v3/kv/range".to_owned(), format!("{{\"key\":\"{}\"}}", BASE64.encode(key_name(key).as_bytes())))
            },
        };
        Period::measure(self.nodes(), &server, plan)
    }
}

/// The path and the body of a request.
type Message = (String, String);

/// An HTTP server and the requests to send to it.
#[derive(Clone)]
pub struct Server {
    address: String,
    authorization: Option<String>,
    write: fn(u64, &[u8]) -> Message,
    read: fn(u64) -> Message,
}

impl load::Service for Server {
    type Client = HttpClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<HttpClient>, String> {
        let mut clients = Vec::with_capacity(count);
        for _ in 0..count {
            clients.push(HttpClient { connection: self.dial().await?, server: self.clone() });
        }
        Ok(clients)
    }
}

impl Server {
    async fn dial(&self) -> Result<SendRequest<Full<Bytes>>, String> {
        let stream = TcpStream::connect(&self.address).await.map_err(|error| error.to_string())?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
        // If the connection fails, the next request reports it.
        tokio::spawn(connection);
        Ok(sender)
    }
}

pub struct HttpClient {
    server: Server,
    connection: SendRequest<Full<Bytes>>,
}

impl HttpClient {
    async fn post(&mut self, (path, body): Message) -> Result<(), String> {
        if self.connection.ready().await.is_err() {
            self.connection = self.server.dial().await?;
        }
        let mut request = Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(HOST, &self.server.address)
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.server.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(Full::from(body)).map_err(|error| error.to_string())?;
        let answer = self.connection.send_request(request).await.map_err(|error| error.to_string())?;
        let status = answer.status();
        let body = answer.into_body().collect().await.map_err(|error| error.to_string())?.to_bytes();
        if status.is_success() { Ok(()) } else { Err(format!("{status}: {}", String::from_utf8_lossy(&body))) }
    }
}

impl LoadClient for HttpClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        self.post((self.server.write)(key, value)).await
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.post((self.server.read)(key)).await
    }
}

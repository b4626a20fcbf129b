//! Compares service calls over HTTP with etcd's JSON gateway.
//!
//! Both get the same requests from the same client code: HTTP/1.1 to the leader's node, with one persistent connection
//! per client. A call of `set-capacity` reads and writes a row, where etcd puts a key. A query of `free` reads a row,
//! where etcd reads a key. The kv backend on the same nodes gets puts and gets as raw bytes.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use zraft::client::{KvCommand, KvQuery};
use zraft::codec;
use zraft::load::{self, LoadClient, Measurement, Plan, key_name};
use zraft_test_support::launch::ChildProcess;
use zraft_test_support::waiting::{runtime, until_some};

use crate::Arguments;
use crate::comparison::{Kind, Scenario, System, Target};
use crate::etcd::{self, Etcd};
use crate::processes::RunDir;
use crate::services::{self, SEATS};
use crate::zraft_nodes::Zraft;

const NODES: usize = 3;
const KV: &str = "kv";
/// The number of clients. Each has its own connection.
const CLIENTS: usize = 64;
const TARGET: Target = Target::new(etcd::NAME, 3.0).at_lower_p99();

/// Runs the comparison, prints the results, and returns the table.
pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) -> String {
    let zraft = Zraft::start_nodes(run_dir, binary, NODES, settings);
    services::create(&zraft, SEATS);
    zraft.create(KV, "kv");
    let tokens = [zraft.token("bench")];
    let [seats, kv] = [SEATS, KV].map(|name| Cluster { zraft: &zraft, name, tokens: &tokens });
    let etcd = arguments.etcd(run_dir).map(Gateway);
    let mut systems: Vec<&dyn System> = vec![&seats, &kv];
    systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
    let scenario = |kind| Scenario::separate(kind, CLIENTS, vec![TARGET]);
    arguments.comparison(systems, &[CLIENTS]).run(&[Kind::Writes, Kind::Reads].map(scenario)).markdown()
}

/// The settings of a node that serves HTTP, on the same port number as QUIC.
pub fn settings(address: &str, certs: &Path) -> String {
    format!("http_addr = \"{address}\"\nhttp_token_keys = \"{}/token.pem\"\n", certs.display())
}

/// The cluster [`SEATS`] or [`KV`].
pub struct Cluster<'a> {
    pub zraft: &'a Zraft,
    pub name: &'static str,
    /// Each request has one of these, chosen by its key.
    pub tokens: &'a [String],
}

impl Cluster<'_> {
    /// The leader's node, as a target of a load.
    pub fn server(&self) -> Server {
        let leader = until_some("an election of zraft", || runtime().block_on(self.zraft.leader(self.name)));
        let mut server = Server {
            address: leader,
            authorizations: self.tokens.iter().map(|token| format!("Bearer {token}")).collect(),
            write: |key, value| {
                // A varying capacity that exceeds the number of held seats.
                let seats = u32::from_le_bytes([value[0], value[1], value[2], 1]);
                (format!("/v1/{SEATS}/call/set-capacity"), format!("[\"{}\",{seats}]", key_name(key)).into())
            },
            read: |key| (format!("/v1/{SEATS}/query/free"), format!("[\"{}\"]", key_name(key)).into()),
        };
        if self.name == KV {
            server.write = |key, value| {
                let put = KvCommand::Put { key: key_name(key).into(), value: value[..4].to_vec() };
                (format!("/v1/{KV}/write"), codec::encode(&put))
            };
            server.read = |key| (format!("/v1/{KV}/query"), codec::encode(&KvQuery::Get { key: key_name(key).into() }));
        }
        server
    }
}

impl System for Cluster<'_> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> String {
        "zraft, with a bearer token".to_owned()
    }

    fn nodes(&self) -> &[ChildProcess] {
        self.zraft.nodes()
    }

    fn measure(&self, plan: &Plan, _connections: usize) -> Measurement {
        load::run(&self.server(), plan, |_, _| {}).expect("zraft can be driven over HTTP")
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

    fn measure(&self, plan: &Plan, _connections: usize) -> Measurement {
        let leader = until_some("an election of etcd", || runtime().block_on(self.0.leader()));
        let server = Server {
            address: leader.trim_start_matches("http://").to_owned(),
            authorizations: Arc::default(),
            write: |key, value| {
                let (key, value) = (BASE64.encode(key_name(key).as_bytes()), BASE64.encode(&value[..4]));
                ("/v3/kv/put".to_owned(), format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}").into())
            },
            read: |key| {
                (
                    "/v3/kv/range".to_owned(),
                    format!("{{\"key\":\"{}\"}}", BASE64.encode(key_name(key).as_bytes())).into(),
                )
            },
        };
        load::run(&server, plan, |_, _| {}).expect("etcd can be driven over HTTP")
    }
}

/// The path and the body of a request.
type Message = (String, Vec<u8>);

/// An HTTP server and the requests to send to it.
#[derive(Clone)]
pub struct Server {
    address: String,
    authorizations: Arc<[String]>,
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
    async fn post(&mut self, key: u64, (path, body): Message) -> Result<(), String> {
        if self.connection.ready().await.is_err() {
            self.connection = self.server.dial().await?;
        }
        let mut request = Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(HOST, &self.server.address)
            .header(CONTENT_TYPE, "application/json");
        if let Some(user) = (key as usize).checked_rem(self.server.authorizations.len()) {
            request = request.header(AUTHORIZATION, &self.server.authorizations[user]);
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
        self.post(key, (self.server.write)(key, value)).await
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.post(key, (self.server.read)(key)).await
    }
}

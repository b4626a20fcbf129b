//! A zraft cluster as the service to measure.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use crate::cli::common::tunnel;
use crate::cli::using::bench::message::Message;
use crate::cli::using::bench::service_call::ServiceCall;
use crate::client::{self, Client, KvCommand, KvQuery, LightSession, Prepared, Session, SessionOptions};
use crate::codec;
use crate::tools::load::{LoadClient, Service, key_name};
use crate::transport::{ConnectError, Credentials};
use crate::types::PeerId;

/// The timeout of sessions and of requests.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster, and how the clients use it.
pub(super) struct BenchedCluster {
    pub(super) credentials: Credentials,
    pub(super) peers: Vec<PeerId>,
    pub(super) connections: usize,
    pub(super) threads: usize,
    pub(super) has_sessions: bool,
    pub(super) requests: Requests,
    /// Set when the clients end, if a node has refused one of their connections.
    pub(super) refusal: Arc<OnceLock<ConnectError>>,
}

/// The requests of the clients.
#[derive(Clone)]
pub(super) enum Requests {
    /// Puts and gets of the bundled kv backend.
    Kv,
    /// A command and a query of any backend.
    Any { write: Message, query: Message },
    /// Calls of a service.
    Service { write: ServiceCall, read: ServiceCall },
}

impl Requests {
    pub(super) fn any(write: Option<&str>, query: Option<&str>) -> Self {
        Self::Any { write: Message::new(write.unwrap_or_default()), query: Message::new(query.unwrap_or_default()) }
    }
}

fn encode(message: &impl serde::Serialize) -> Request {
    Request::Bytes(codec::encode(message).into())
}

/// A request as it is sent.
enum Request {
    Bytes(Bytes),
    Call(Prepared),
}

impl Request {
    fn data(&self) -> Bytes {
        match self {
            Self::Bytes(data) => data.clone(),
            Self::Call(call) => call.data.clone(),
        }
    }

    /// Fails if the function returned an error.
    fn check(&self, reply: &Bytes) -> Result<(), String> {
        match self {
            Self::Bytes(_) => Ok(()),
            Self::Call(call) => call.read(reply).map(drop).map_err(|error| error.to_string()),
        }
    }
}

/// A client.
pub(super) struct ClusterClient {
    session: AnySession,
    requests: Requests,
    /// The service's interface, if the requests are function calls.
    service: Option<client::Service>,
    connection: Client,
    refusal: Arc<OnceLock<ConnectError>>,
}

impl Drop for ClusterClient {
    fn drop(&mut self) {
        if let Some(refusal) = self.connection.refused_connection() {
            self.refusal.get_or_init(|| refusal);
        }
    }
}

impl ClusterClient {
    fn write_request(&self, key: u64, value: &[u8]) -> Result<Request, String> {
        Ok(match &self.requests {
            Requests::Kv => encode(&KvCommand::Put { key: key_name(key).into_bytes(), value: value.to_vec() }),
            Requests::Any { write, .. } => Request::Bytes(write.next(key)),
            Requests::Service { write, .. } => self.call(write, key)?,
        })
    }

    fn read_request(&self, key: u64) -> Result<Request, String> {
        Ok(match &self.requests {
            Requests::Kv => encode(&KvQuery::Get { key: key_name(key).into_bytes() }),
            Requests::Any { query, .. } => Request::Bytes(query.next(key)),
            Requests::Service { read, .. } => self.call(read, key)?,
        })
    }

    fn call(&self, call: &ServiceCall, key: u64) -> Result<Request, String> {
        let service = self.service.as_ref().ok_or("the functions are unknown; this is a bug in zraft")?;
        call.prepare(service, key).map(Request::Call)
    }
}

enum AnySession {
    Light(Rc<LightSession>),
    Session(Session),
}

impl Service for BenchedCluster {
    type Client = ClusterClient;

    async fn connect(&self, thread: usize, count: usize) -> Result<Vec<ClusterClient>, String> {
        let options =
            SessionOptions { request_timeout: TIMEOUT, attempt_timeout: TIMEOUT, ..SessionOptions::default() };
        // A connection belongs to the runtime of one thread, so each thread has its own share of them.
        let share = (thread..self.connections).step_by(self.threads).count().clamp(1, count.max(1));
        let connect = |_| tunnel::client(self.credentials.clone()).map_err(|error| error.to_string());
        let connections = (0..share).map(connect).collect::<Result<Vec<_>, _>>()?;
        let light_session = |client: &Client| LightSession::with_options(client.clone(), self.peers.clone(), options);
        let shared: Vec<_> = connections.iter().map(|client| Rc::new(light_session(client))).collect();
        let service = match &self.requests {
            Requests::Service { write, read } => {
                let service = client::Service::new(light_session(&connections[0])).await;
                let service = service.map_err(|error| error.to_string())?;
                // Report invalid arguments now, rather than once for each request.
                [write, read].into_iter().try_for_each(|call| call.prepare(&service, 0).map(drop))?;
                Some(service)
            }
            Requests::Kv | Requests::Any { .. } => None,
        };
        let mut clients = Vec::with_capacity(count);
        for number in 0..count {
            let session = if self.has_sessions {
                let client = connections[number % share].clone();
                let connected = Session::connect_with(client, self.peers.clone(), TIMEOUT, options).await;
                AnySession::Session(connected.map_err(|error| error.to_string())?.0)
            } else {
                AnySession::Light(Rc::clone(&shared[number % share]))
            };
            clients.push(ClusterClient {
                session,
                requests: self.requests.clone(),
                service: service.clone(),
                connection: connections[number % share].clone(),
                refusal: Arc::clone(&self.refusal),
            });
        }
        Ok(clients)
    }
}

impl LoadClient for ClusterClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        let request = self.write_request(key, value)?;
        let written = match &self.session {
            AnySession::Light(session) => session.write(request.data()).await.map_err(|error| error.to_string()),
            AnySession::Session(session) => session.write(request.data()).await.map_err(|error| error.to_string()),
        };
        request.check(&written?.reply)
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        let request = self.read_request(key)?;
        let reply = match &self.session {
            AnySession::Light(session) => session.query(request.data()).await.map_err(|error| error.to_string()),
            AnySession::Session(session) => session.query(request.data()).await.map_err(|error| error.to_string()),
        };
        request.check(&reply?)
    }
}

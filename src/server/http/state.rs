//! The state that HTTP handlers share, and their queries to the node.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::protocol::{NodeReport, NodeStatus, ProbeResult, Reply, Request, RequestError};
use crate::server::config::{Config, HttpConfig};
use crate::server::http::caller::Caller;
use crate::server::http::coalesced::Coalesced;
use crate::server::http::listener::connections::Connections;
use crate::server::http::listener::open_files::allowed_connections;
use crate::server::http::monitoring::process::disk_size;
use crate::server::http::monitoring::status_counts::StatusCounts;
use crate::server::http::monitoring::webhooks::RefusedWebhooks;
use crate::server::http::node::{Answer, NodeHandle};
use crate::server::http::origins::AllowedOrigins;
use crate::server::http::problem::Problem;
use crate::server::http::tokens::Tokens;
use crate::server::telemetry::latencies::Latencies;
use crate::server::telemetry::metrics::NodeMetrics;
use crate::server::telemetry::recent::{LoadSample, RecentEvent};
use crate::sys::clock::wall_clock_ms;
use crate::sys::files::DiskSize;
use crate::transport::{Credentials, Endpoint};
use crate::types::NodeAddr;
use crate::util::task;

/// Time limit for the event loop to reply. It never blocks, so a longer delay indicates a bug.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a reply from the event loop counts as proof of liveness.
const LIVENESS_TTL: Duration = Duration::from_secs(1);

/// How often the disks are measured.
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// The caches of tokens and of routes may each take this many bytes for each connection that the settings allow, and at
/// least the minimum, since a proxy needs few connections for many users.
const CACHE_BYTES_PER_CONNECTION: usize = 8 << 10;
const MIN_CACHE_BYTES: usize = 128 << 20;

/// A handler's access to the node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpState(Arc<Shared>);

struct Shared {
    node: NodeAddr,
    is_plain_on_loopback: bool,
    is_for_development: bool,
    min_free_bytes: u64,
    started_ms: u64,
    cache_bytes: usize,
    connections: Connections,
    status_counts: StatusCounts,
    refused_webhooks: RefusedWebhooks,
    /// When the event loop last answered a liveness probe.
    alive_at: Mutex<Option<Instant>>,
    /// Authenticates the clients that call services without a certificate.
    tokens: Tokens,
    /// The origins whose pages may call services.
    origins: AllowedOrigins,
    /// The node's own credentials, which can be renewed.
    credentials: watch::Sender<Credentials>,
    /// The node's data directories, each with the name of its setting.
    dirs: [(&'static str, PathBuf); 2],
    /// The disks of those directories, as last measured.
    disks: Mutex<[Option<DiskSize>; 2]>,
    parts: OnceLock<NodeParts>,
    status: Coalesced<Result<Arc<NodeStatus>, Problem>>,
    report: Coalesced<Result<Arc<NodeReport>, Problem>>,
    metrics: Coalesced<Result<Arc<NodeMetrics>, Problem>>,
    may_stop: Coalesced<Result<Arc<ProbeResult>, Problem>>,
    exposition: Coalesced<Result<Bytes, Problem>>,
}

/// The parts of a node that has started.
pub(super) struct NodeParts {
    pub(super) node: Arc<dyn NodeHandle>,
    pub(super) latencies: Latencies,
    /// The runtime on which the node runs.
    pub(super) runtime: Handle,
}

impl HttpState {
    /// `is_plain_on_loopback` says whether the listener serves plain HTTP to the local host only.
    pub(super) fn new(config: &Config, http: &HttpConfig, is_plain_on_loopback: bool) -> Self {
        let dirs = [("log_dir", config.log_dir.clone()), ("snapshot_dir", config.snapshot_dir.clone())];
        let cache_bytes =
            config.tuning.http_max_connections.saturating_mul(CACHE_BYTES_PER_CONNECTION).max(MIN_CACHE_BYTES);
        let is_for_development = http.is_for_development && is_plain_on_loopback;
        Self(Arc::new(Shared {
            node: config.node.clone(),
            is_plain_on_loopback,
            is_for_development,
            min_free_bytes: config.tuning.min_free_bytes,
            started_ms: wall_clock_ms(),
            cache_bytes,
            connections: Connections::new(allowed_connections(config.tuning.http_max_connections)),
            status_counts: StatusCounts::default(),
            refused_webhooks: RefusedWebhooks::default(),
            alive_at: Mutex::default(),
            tokens: Tokens::new(http.tokens.clone(), cache_bytes),
            origins: AllowedOrigins { listed: http.origins.clone(), has_loopback: is_for_development },
            credentials: watch::Sender::new(config.credentials.clone()),
            dirs,
            disks: Mutex::default(),
            parts: OnceLock::new(),
            status: Coalesced::default(),
            report: Coalesced::default(),
            metrics: Coalesced::default(),
            may_stop: Coalesced::default(),
            exposition: Coalesced::default(),
        }))
    }

    /// Makes the parts of the started node available to handlers.
    pub(super) fn started(&self, parts: NodeParts) {
        // A node starts once.
        let _ = self.0.parts.set(parts);
    }

    /// The node's advertised address.
    pub(crate) fn node(&self) -> &NodeAddr {
        &self.0.node
    }

    pub(super) fn is_plain_on_loopback(&self) -> bool {
        self.0.is_plain_on_loopback
    }

    /// Whether every visitor may see logs and data. Only a listener whose guard checks host names allows that.
    pub(super) fn is_for_development(&self) -> bool {
        self.0.is_for_development
    }

    /// Returns the parts of the node, or an error if it is still starting.
    pub(super) fn parts(&self) -> Result<&NodeParts, Problem> {
        let starting = || {
            let detail = "the node is starting: it is opening its store; if that takes long, its log output says why";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        };
        self.0.parts.get().ok_or_else(starting)
    }

    /// The node's QUIC endpoint.
    pub(crate) fn endpoint(&self) -> Result<&Endpoint, Problem> {
        Ok(self.parts()?.node.endpoint())
    }

    /// Returns what `zraft status` shows.
    pub(crate) async fn status(&self) -> Result<Arc<NodeStatus>, Problem> {
        let asking = ask(Arc::clone(&self.parts()?.node), |node| node.status());
        self.0.status.get(asking).await.unwrap_or_else(|| Err(panicked()))
    }

    /// Returns the warnings that `zraft status` shows.
    pub(crate) async fn report(&self) -> Result<Arc<NodeReport>, Problem> {
        let asking = ask(Arc::clone(&self.parts()?.node), |node| node.report());
        self.0.report.get(asking).await.unwrap_or_else(|| Err(panicked()))
    }

    /// Returns the numbers behind `/metrics` and `/readyz`.
    pub(crate) async fn metrics(&self) -> Result<Arc<NodeMetrics>, Problem> {
        let asking = ask(Arc::clone(&self.parts()?.node), |node| node.metrics());
        self.0.metrics.get(asking).await.unwrap_or_else(|| Err(panicked()))
    }

    /// Asks the other nodes whether this one may stop.
    pub(super) async fn may_stop(&self) -> Result<Arc<ProbeResult>, Problem> {
        let parts = self.parts()?;
        let node = Arc::clone(&parts.node);
        let runtime = parts.runtime.clone();
        let asking = async move {
            // The connections to other nodes belong to the node's runtime.
            let result = runtime.spawn(async move { node.may_stop().await }).await;
            Ok(Arc::new(result.unwrap_or(Err(RequestError::Stopping))?))
        };
        self.0.may_stop.get(asking).await.unwrap_or_else(|| Err(panicked()))
    }

    /// Fails if the event loop does not respond. Probes in quick succession share one reply, so that they do not wait
    /// for the pause between two computations of [`Coalesced`].
    pub(super) async fn check_alive(&self) -> Result<(), Problem> {
        let alive_at = || self.0.alive_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent = alive_at().is_some_and(|at| at.elapsed() < LIVENESS_TTL);
        if !is_recent {
            self.metrics().await?;
            *alive_at() = Some(Instant::now());
        }
        Ok(())
    }

    /// Returns the body of `/metrics`. Runs `make` unless a scrape is already in progress.
    pub(super) async fn exposition(
        &self,
        make: impl Future<Output = Result<Bytes, Problem>> + Send + 'static,
    ) -> Result<Bytes, Problem> {
        self.0.exposition.get(make).await.unwrap_or_else(|| Err(panicked()))
    }

    /// Executes a client's request that needs neither a component nor a multiplexed stream, with the same checks as
    /// over QUIC.
    pub(crate) async fn request(&self, caller: &Caller, request: Request) -> Result<Reply, Problem> {
        let parts = self.parts()?;
        let identity = caller.require_identity()?.clone();
        let node = Arc::clone(&parts.node);
        // Run on the node's runtime, so that stopping this listener does not abort a change in progress.
        let answering = parts.runtime.spawn(async move { node.request(&identity, request).await });
        Ok(answering.await.unwrap_or(Err(RequestError::Stopping))?)
    }

    /// Returns the load of the last few minutes, oldest first.
    pub(crate) fn recent_load(&self) -> Vec<LoadSample> {
        self.0.parts.get().map(|parts| parts.node.recent().load()).unwrap_or_default()
    }

    /// Returns the recent events, oldest first.
    pub(crate) fn recent_events(&self) -> Vec<RecentEvent> {
        self.0.parts.get().map(|parts| parts.node.recent().events()).unwrap_or_default()
    }

    /// When the node was started, in milliseconds since the Unix epoch.
    pub(super) fn started_ms(&self) -> u64 {
        self.0.started_ms
    }

    /// The node refuses writes when the log's disk has less free space than this.
    pub(super) fn min_free_bytes(&self) -> u64 {
        self.0.min_free_bytes
    }

    /// Returns the disks of the node's data directories, with `None` where the size is unknown.
    pub(super) fn disks(&self) -> [(&'static str, Option<DiskSize>); 2] {
        let disks = *self.0.disks.lock().unwrap_or_else(PoisonError::into_inner);
        std::array::from_fn(|at| (self.0.dirs[at].0, disks[at]))
    }

    /// Measures the disks periodically until the listener stops, so that no request has to wait for a slow disk.
    pub(super) async fn watch_disks(self) {
        let mut ticks = tokio::time::interval(DISK_INTERVAL);
        loop {
            ticks.tick().await;
            let this = self.clone();
            let measure = move || this.0.dirs.each_ref().map(|(_, dir)| disk_size(dir));
            if let Ok(measured) = task::spawn_blocking(measure).await {
                *self.0.disks.lock().unwrap_or_else(PoisonError::into_inner) = measured;
            }
        }
    }

    /// The responses of this listener, by status.
    pub(super) fn status_counts(&self) -> &StatusCounts {
        &self.0.status_counts
    }

    pub(super) fn refused_webhooks(&self) -> &RefusedWebhooks {
        &self.0.refused_webhooks
    }

    /// The open connections of this listener.
    pub(super) fn connections(&self) -> &Connections {
        &self.0.connections
    }

    /// The maximum size of a cache that has an entry for each caller.
    pub(super) fn cache_bytes(&self) -> usize {
        self.0.cache_bytes
    }

    /// The verifier of bearer tokens.
    pub(super) fn tokens(&self) -> &Tokens {
        &self.0.tokens
    }

    /// Keeps the token verification keys up to date until the listener stops.
    pub(super) async fn watch_token_keys(self) {
        self.0.tokens.clone().watch().await;
    }

    /// The origins whose pages may call services.
    pub(super) fn origins(&self) -> &AllowedOrigins {
        &self.0.origins
    }

    /// Subscribes to the node's own credentials.
    pub(super) fn credentials(&self) -> watch::Receiver<Credentials> {
        self.0.credentials.subscribe()
    }

    /// Publishes the node's renewed credentials.
    pub(super) fn renew(&self, credentials: &Credentials) {
        self.0.credentials.send_replace(credentials.clone());
    }
}

/// Asks the node's event loop, and waits for the reply.
async fn ask<T>(node: Arc<dyn NodeHandle>, question: fn(&dyn NodeHandle) -> Answer<'_, T>) -> Result<Arc<T>, Problem> {
    match tokio::time::timeout(ANSWER_TIMEOUT, question(&*node)).await {
        Ok(answer) => Ok(Arc::new(answer?)),
        Err(_) => {
            let detail = format!("the node's event loop has not answered for {} s", ANSWER_TIMEOUT.as_secs());
            Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail))
        }
    }
}

fn panicked() -> Problem {
    let detail = "the response could not be built: this is a bug in zraft; the node's log has the details";
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, detail)
}

//! Accepts connections from clients and other nodes, and spawns a task for each. The tasks turn what they receive into
//! events for the event loop, and send back its answers.
//!
//! A client sends a request on a stream of its own ([`clients`], [`requests`]), or many requests on one [`multiplexed`]
//! stream, as sessions do. Another node uses one connection for Raft messages ([`peers`]), and others for components
//! and a coordinator's requests ([`transfers`]). Snapshots have a separate endpoint
//! ([`snapshot_transfer`](crate::server::node::snapshot_transfer)). [`backups`] sends and receives backups,
//! [`services`] tells their interfaces, [`live`] serves each live query on its own stream, and [`administration`]
//! handles settings, timers, rows and logs. [`extension`] serves the newer requests, such as those about events.
//! [`policy`] says who may send each request, and what it is charged.
//!
//! Nodes also forward the requests of their HTTP clients, and a node's own HTTP listener calls it directly ([`handle`],
//! [`local`]). Such requests have the client's rights and quota. So have the streams that a node relays for a client that
//! cannot reach this one ([`relay`]).
//!
//! With thousands of connections, ACKs must ride on requests and replies, which they do only if neither waits for long.
//! So the datagrams of nodes overtake those of clients (`transport/quic/endpoint/read_ahead.rs`).

pub(super) mod administration;
pub(super) mod backups;
pub(super) mod clients;
mod data_requests;
mod extension;
mod fleet;
mod handle;
pub(super) mod limits;
pub(super) mod live;
mod local;
pub(super) mod multiplexed;
pub(super) mod peers;
mod policy;
pub(super) mod quota;
mod relay;
pub(super) mod requests;
pub(super) mod services;
pub(super) mod stream_slots;
mod transfers;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use tokio::sync::{Semaphore, mpsc};

use crate::client::Client;
use crate::protocol::{ProbeResult, RequestError};
use crate::replica::SessionStreamId;
use crate::server::node::coordinator::Coordinator;
use crate::server::node::messages::drain::ConnectionDrain;
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::rpc::quota::Quotas;
use crate::server::outbound::Endpoints;
use crate::server::store_histories::StoreHistories;
use crate::server::telemetry::recent::Recent;
use crate::server::telemetry::refusals::RefusalLog;
use crate::transport::{CloseCode, Incoming, Protocol, Role, Runtimes};
use crate::types::NodeAddr;
use crate::util::log_rate_limit::LogRateLimit;
use crate::util::task;

/// Maximum number of components in memory for each purpose: uploads from clients, uploads from other nodes, and
/// downloads by other nodes. The purposes are counted separately, so that two nodes that create clusters at the same
/// time, or fetch components from each other, cannot deadlock.
const MAX_COMPONENTS_IN_MEMORY: usize = 4;

/// Maximum number of backups that a node sends at a time. Further requests are refused.
const MAX_BACKUPS: usize = 2;

/// Accepts connections, and holds what their tasks need. Cheap to clone.
#[derive(Clone)]
pub(super) struct Listener {
    events: LoopHandle,
    coordinator: Coordinator,
    /// Where this node receives snapshots.
    snapshot_address: NodeAddr,
    /// Relayed streams have connections of their own, so that they cannot delay this node's requests.
    relay_client: Client,
    drain: ConnectionDrain,
    store_histories: StoreHistories,
    next_session_stream: Arc<AtomicU64>,
    refusal_log: RefusalLog,
    /// The node's history of the last few minutes.
    recent: Recent,
    quotas: Quotas,
    endpoints: Endpoints,
    /// Anybody can send a webhook, so the reasons for refusing them are logged at a limited rate.
    webhook_warnings: Arc<Mutex<LogRateLimit<String>>>,
    /// For components that clients upload.
    client_upload_slots: Arc<Semaphore>,
    /// For components that other nodes send.
    node_upload_slots: Arc<Semaphore>,
    /// For components that other nodes download.
    node_download_slots: Arc<Semaphore>,
    backup_slots: Arc<Semaphore>,
    data_slots: Arc<Semaphore>,
    /// For the live queries of this node's HTTP listener.
    local_live_slots: Arc<Semaphore>,
    /// The queue of that listener's writes and queries. Its first caller starts it, on the listener's runtime.
    local_requests: Arc<OnceLock<mpsc::Sender<ClientEvent>>>,
}

impl Listener {
    pub(super) fn new(
        coordinator: Coordinator,
        snapshot_address: NodeAddr,
        drain: ConnectionDrain,
        store_histories: StoreHistories,
        refusal_log: RefusalLog,
        recent: Recent,
        endpoints: Endpoints,
    ) -> Self {
        let slots = || Arc::new(Semaphore::new(MAX_COMPONENTS_IN_MEMORY));
        Self {
            events: coordinator.events.clone(),
            relay_client: Client::on_endpoint(coordinator.endpoint.clone()),
            coordinator,
            snapshot_address,
            drain,
            store_histories,
            next_session_stream: Arc::default(),
            refusal_log,
            recent,
            quotas: Quotas::default(),
            endpoints,
            webhook_warnings: Arc::default(),
            client_upload_slots: slots(),
            node_upload_slots: slots(),
            node_download_slots: slots(),
            backup_slots: Arc::new(Semaphore::new(MAX_BACKUPS)),
            data_slots: Arc::new(Semaphore::new(administration::MAX_DATA_READS)),
            local_live_slots: Arc::new(Semaphore::new(stream_slots::MAX_LIVE)),
            local_requests: Arc::default(),
        }
    }

    /// Asks the other nodes whether this one may stop.
    pub(super) async fn may_stop(&self) -> Result<ProbeResult, RequestError> {
        let status = self.events.ask(|reply| ClientEvent::Status { reply }).await?;
        Ok(self.coordinator.client.may_stop_with(&status).await)
    }

    /// Serves each connection on the runtime that drives it, until the endpoint is closed.
    pub(super) async fn run(self, runtimes: Runtimes) {
        while let Some(incoming) = self.coordinator.endpoint.accept().await {
            let listener = self.clone();
            runtimes.of(incoming.protocol).spawn(task::boxed(async move { listener.serve(incoming).await }));
        }
    }

    async fn serve(self, incoming: Incoming) {
        let Incoming { identity, protocol, connection, .. } = incoming;
        match (protocol, identity) {
            (Protocol::Client, identity) => self.serve_client(&identity, &connection).await,
            (Protocol::Peer | Protocol::PeerV1, Role::Node(node)) => self.serve_peer(node, connection).await,
            (Protocol::Bulk, Role::Node(node)) => self.serve_bulk(&node, &connection).await,
            // The transport admits only nodes to these protocols, and snapshots have an endpoint of their own.
            (Protocol::Peer | Protocol::PeerV1 | Protocol::Bulk | Protocol::Snapshot, _) => {
                connection.close(CloseCode::NOT_ALLOWED, "only nodes may use this protocol")
            }
        }
    }

    /// Returns an ID that no other session stream of this node has.
    fn new_session_stream(&self) -> SessionStreamId {
        SessionStreamId(self.next_session_stream.fetch_add(1, Ordering::Relaxed))
    }
}

//! Accepts the connections of clients and of other nodes, and has a task for each. Tasks turn what they receive into
//! events of the event loop, and send back its answers.
//!
//! A client sends a request on a stream of its own ([`clients`], [`requests`]), or many on one [`multiplexed`] stream,
//! as sessions do. Another node has one connection for Raft messages ([`peers`]), and others for components and for the
//! requests of a coordinator ([`transfers`]). Snapshots have an endpoint of their own
//! ([`snapshot_transfer`](crate::node::snapshot_transfer)). Backups go to clients, and come from them ([`backups`]).
//! Live queries have a stream each ([`services`]). Settings and timers are in [`administration`].
//!
//! A node also passes on what clients ask it by HTTP. Such requests have the rights and the quota of the client.

pub(super) mod administration;
pub(super) mod backup_space;
pub(super) mod backups;
pub(super) mod clients;
pub(super) mod limits;
pub(super) mod multiplexed;
pub(super) mod peers;
pub(super) mod quota;
pub(super) mod requests;
pub(super) mod services;
pub(super) mod stream_slots;
mod transfers;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::node::coordinator::Coordinator;
use crate::node::messages::drain::ConnectionDrain;
use crate::node::messages::event::Event;
use crate::node::safety::store_histories::StoreHistories;
use crate::node::server::quota::Quotas;
use crate::node::telemetry::recent::Recent;
use crate::node::telemetry::refusals::RefusalLog;
use crate::protocol::RequestError;
use crate::replica::SessionStreamId;
use crate::transport::{CloseCode, Endpoint, Incoming, Protocol, Role};
use crate::types::NodeAddr;

/// Components that a node has in memory for one purpose at a time: those that clients upload, those that other nodes
/// send, and those that other nodes ask for. The purposes are counted apart: two nodes that create clusters at the same
/// time, or want a component of each other, must not wait for each other.
const MAX_COMPONENTS_IN_MEMORY: usize = 4;

/// Backups that a node sends at a time. It refuses more.
const MAX_BACKUPS: usize = 2;

/// Accepts connections, and holds what their tasks need. Cheap to clone.
#[derive(Clone)]
pub(super) struct Listener {
    events: mpsc::Sender<Event>,
    coordinator: Coordinator,
    /// Where this node receives snapshots.
    snapshot_address: NodeAddr,
    drain: ConnectionDrain,
    store_histories: StoreHistories,
    next_session_stream: Arc<AtomicU64>,
    refusal_log: RefusalLog,
    /// What the node remembers of the last minutes.
    pub(super) recent: Recent,
    quotas: Quotas,
    /// For components that clients upload.
    client_upload_slots: Arc<Semaphore>,
    /// For components that other nodes send.
    node_upload_slots: Arc<Semaphore>,
    /// For components that other nodes ask for.
    node_download_slots: Arc<Semaphore>,
    backup_slots: Arc<Semaphore>,
}

impl Listener {
    pub(super) fn new(
        coordinator: Coordinator,
        snapshot_address: NodeAddr,
        drain: ConnectionDrain,
        store_histories: StoreHistories,
        refusal_log: RefusalLog,
        recent: Recent,
    ) -> Self {
        let slots = || Arc::new(Semaphore::new(MAX_COMPONENTS_IN_MEMORY));
        Self {
            events: coordinator.events.clone(),
            coordinator,
            snapshot_address,
            drain,
            store_histories,
            next_session_stream: Arc::default(),
            refusal_log,
            recent,
            quotas: Quotas::default(),
            client_upload_slots: slots(),
            node_upload_slots: slots(),
            node_download_slots: slots(),
            backup_slots: Arc::new(Semaphore::new(MAX_BACKUPS)),
        }
    }

    /// The way to the event loop.
    pub(super) fn events(&self) -> &mpsc::Sender<Event> {
        &self.events
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.coordinator.endpoint
    }

    /// Serves connections until the endpoint is closed.
    pub(super) async fn run(self) {
        while let Some(incoming) = self.coordinator.endpoint.accept().await {
            let listener = self.clone();
            tokio::spawn(async move { listener.serve(incoming).await });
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

    /// Sends the event loop an event that it answers, and waits for the answer.
    async fn ask<T>(&self, event: impl FnOnce(oneshot::Sender<T>) -> Event) -> Result<T, RequestError> {
        let (reply, answer) = oneshot::channel();
        self.events.send(event(reply)).await.map_err(|_| RequestError::Stopping)?;
        answer.await.map_err(|_| RequestError::Stopping)
    }
}

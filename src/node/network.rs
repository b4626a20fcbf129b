//! Outgoing connections to other nodes.
//!
//! [`Network`] has one link to each node, for the messages of all peers: it may lose messages, since Raft repeats what
//! matters. [`call`] and [`ask`] make bulk requests, each on a connection of its own. Snapshots have an endpoint of
//! their own (`snapshot_transfer`).
//!
//! Messages that are sent in one round of the event loop share packets. To join the heartbeats of many clusters into
//! one message would therefore save little, and idle clusters send none.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::codec;
use crate::node::messages::event::Event;
use crate::node::messages::wire::{BulkReply, BulkRequest, NodeFrame};
use crate::protocol::PeerFailure;
use crate::store::StoreError;
use crate::transport::{BulkError, CloseCode, ConnectError, Endpoint, LinkState, PeerLink, Protocol, send_bulk};
use crate::types::NodeAddr;

/// How long a broken link is dialed again and again though its node shares no cluster with this one.
const KEEP_BROKEN: Duration = Duration::from_secs(60);

/// The links to other nodes, each made when it is first needed.
pub(super) struct Network {
    endpoint: Endpoint,
    /// The history of this node's store, sent first on each link: see `store_histories`.
    greeting: Bytes,
    links: HashMap<NodeAddr, PeerLink>,
    events: mpsc::Sender<Event>,
}

impl Network {
    pub(super) fn new(endpoint: Endpoint, greeting: Vec<u8>, events: mpsc::Sender<Event>) -> Self {
        Self { endpoint, greeting: greeting.into(), links: HashMap::new(), events }
    }

    /// Changes the greeting, and reconnects to all nodes with it.
    pub(super) fn reconnect_with(&mut self, greeting: Vec<u8>) {
        self.greeting = greeting.into();
        let nodes: Vec<NodeAddr> = self.links.drain().map(|(node, _)| node).collect();
        for node in &nodes {
            self.greet(node);
        }
    }

    /// Sends a message, or loses it. Urgent messages do not wait behind others.
    pub(super) fn send(&mut self, to: &NodeAddr, is_urgent: bool, frame: &NodeFrame) {
        let link = match self.links.get(to) {
            Some(link) => link,
            None => self.greet(to),
        };
        link.send_since(frame.since(), is_urgent, codec::encode(frame).into());
    }

    /// Sends an urgent message to all nodes to which there is a link.
    pub(super) fn send_to_all(&self, frame: &NodeFrame) {
        let encoded = Bytes::from(codec::encode(frame));
        for link in self.links.values() {
            link.send_since(frame.since(), true, encoded.clone());
        }
    }

    /// Has another node get the history of this node's store, though there may be no message for it.
    pub(super) fn greet(&mut self, node: &NodeAddr) -> &PeerLink {
        let begin = || {
            let (ended, events) = (node.clone(), self.events.clone());
            // If the queue is full, the election timeout notices the loss too.
            let on_process_end = Box::new(move || drop(events.try_send(Event::ProcessEnded { node: ended.clone() })));
            PeerLink::with_greeting(self.endpoint.clone(), node.clone(), self.greeting.clone(), on_process_end)
        };
        self.links.entry(node.clone()).or_insert_with(begin)
    }

    /// Another node has connected to this one, so it is there: a broken link to it is dialed again at once. If there is
    /// none, the node is greeted. It may know that the files here are older than those that it has seen.
    pub(super) fn node_connected(&mut self, node: &NodeAddr) {
        match self.links.get(node) {
            Some(link) => link.came(),
            None => {
                self.greet(node);
            }
        }
    }

    /// Gives up links that are broken for long, to nodes that are not needed.
    pub(super) fn drop_broken_links(&mut self, is_needed: impl Fn(&NodeAddr) -> bool) {
        let is_broken = |link: &PeerLink| match link.status().state {
            LinkState::Down { since, .. } => since.elapsed() >= KEEP_BROKEN,
            LinkState::Connecting | LinkState::Connected { .. } => false,
        };
        self.links.retain(|node, link| is_needed(node) || !is_broken(link));
    }

    /// Closes all connections, and tells the other sides why.
    pub(super) async fn close(self) {
        self.endpoint.close("the node is stopping").await;
    }
}

/// Why another node did not do what a bulk request asked for.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeCallError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Bulk(#[from] BulkError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the node's answer cannot be decoded: {0}")]
    Answer(#[from] codec::DecodeError),
    #[error("{0}")]
    Refused(String),
    /// The node answers, but not at its port for snapshots.
    #[error("{0}")]
    BlockedPort(String),
    #[error("some of its peers cannot start")]
    Peers(Vec<PeerFailure>),
}

/// Has another node carry out a bulk request. The body is the component that comes with it, or empty.
pub(super) async fn call(
    endpoint: &Endpoint,
    to: &NodeAddr,
    request: &BulkRequest,
    body: Bytes,
) -> Result<(), NodeCallError> {
    match ask(endpoint, to, request, body).await? {
        BulkReply::Done => Ok(()),
        BulkReply::Failed(failures) => Err(NodeCallError::Peers(failures)),
        BulkReply::Refused(reason) => Err(NodeCallError::Refused(reason)),
        BulkReply::SnapshotsAt(_) => Err(NodeCallError::Refused("it sent the reply of another request".to_owned())),
    }
}

/// Sends another node a bulk request and returns its reply.
pub(super) async fn ask(
    endpoint: &Endpoint,
    to: &NodeAddr,
    request: &BulkRequest,
    body: Bytes,
) -> Result<BulkReply, NodeCallError> {
    let size_bytes = body.len() as u64;
    let connection = endpoint.connect(to, Protocol::Bulk).await?;
    let reply = send_bulk(&connection, &codec::encode(request), std::io::Cursor::new(body), size_bytes).await?;
    connection.close(CloseCode::DONE, "done");
    Ok(codec::decode(&reply)?)
}

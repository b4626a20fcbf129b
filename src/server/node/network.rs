//! Outgoing connections to other nodes.
//!
//! [`Network`] keeps one link to each node, shared by all peers. A link can lose messages, since Raft retransmits what
//! matters. [`call`] and [`ask`] send bulk requests, each on its own connection. Snapshots use a separate endpoint
//! (`snapshot_transfer`).
//!
//! Messages from one round of the event loop share packets. Merging the heartbeats of many clusters into one message
//! would therefore save little, and idle clusters send none anyway.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;

use crate::codec;
use crate::protocol::PeerFailure;
use crate::server::node::messages::event::NodeEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::wire::{BulkReply, BulkRequest, NodeFrame};
use crate::server::node::timing::ELECTION_TICKS;
use crate::store::StoreError;
use crate::transport::{
    BulkError, CloseCode, ConnectError, Endpoint, LinkState, PeerLink, Protocol, SlowLink, send_bulk,
};
use crate::types::NodeAddr;

/// How long a broken link keeps being redialed when its node shares no cluster with this one.
const KEEP_BROKEN: Duration = Duration::from_secs(60);

/// A node counts as deaf after this many ticks without an acknowledgement. The range ends once its clusters have had time
/// to elect other leaders, so that a link that is broken in one direction does not stop the other for good.
const DEAF_TICKS: Range<u32> = ELECTION_TICKS..2 * ELECTION_TICKS;

/// The links to other nodes, each created on first use.
pub(super) struct Network {
    endpoint: Endpoint,
    /// Drives the links.
    runtime: Handle,
    /// The history of this node's store, sent first on each link: see `crate::server::store_histories`.
    greeting: Bytes,
    links: HashMap<NodeAddr, PeerLink>,
    /// For each link that is up.
    silences: HashMap<NodeAddr, Silence>,
    deaf_nodes: Vec<NodeAddr>,
    events: LoopHandle,
}

/// Counts the ticks in which a link has had frames in flight, and none of its packets was acknowledged.
#[derive(Default)]
struct Silence {
    /// The connection's counters at the tick after its last acknowledgement.
    acknowledged: u64,
    sent: u64,
    ticks: u32,
}

impl Silence {
    fn tick(&mut self, acknowledged: u64, sent: u64) -> u32 {
        if acknowledged != self.acknowledged {
            *self = Self { acknowledged, sent, ticks: 0 };
        } else if sent > self.sent {
            self.ticks = self.ticks.saturating_add(1);
        }
        self.ticks
    }
}

impl Network {
    pub(super) fn new(endpoint: Endpoint, runtime: Handle, greeting: Vec<u8>, events: LoopHandle) -> Self {
        Self {
            endpoint,
            runtime,
            greeting: greeting.into(),
            links: HashMap::new(),
            silences: HashMap::new(),
            deaf_nodes: Vec::new(),
            events,
        }
    }

    /// Changes the greeting, and reconnects to all nodes with it.
    pub(super) fn reconnect_with(&mut self, greeting: Vec<u8>) {
        self.greeting = greeting.into();
        let nodes: Vec<NodeAddr> = self.links.drain().map(|(node, _)| node).collect();
        for node in &nodes {
            self.greet(node);
        }
    }

    /// Sends a message on a best-effort basis. Urgent messages do not queue behind others.
    pub(super) fn send(&mut self, to: &NodeAddr, is_urgent: bool, frame: &NodeFrame) {
        let link = match self.links.get(to) {
            Some(link) => link,
            None => self.greet(to),
        };
        link.send_since(frame.since(), is_urgent, codec::encode(frame).into());
    }

    /// Sends an urgent message on every link.
    pub(super) fn send_to_all(&self, frame: &NodeFrame) {
        let encoded = Bytes::from(codec::encode(frame));
        for link in self.links.values() {
            link.send_since(frame.since(), true, encoded.clone());
        }
    }

    /// Opens the link to a node if there is none, which sends it this store's history even if no message follows.
    pub(super) fn greet(&mut self, node: &NodeAddr) -> &PeerLink {
        let begin = || {
            let (ended, events) = (node.clone(), self.events.clone());
            // If the queue is full, the election timeout still detects the loss.
            let on_process_end = Box::new(move || events.send_or_drop(NodeEvent::ProcessEnded { node: ended.clone() }));
            let _on_runtime = self.runtime.enter();
            PeerLink::with_greeting(self.endpoint.clone(), node.clone(), self.greeting.clone(), on_process_end)
        };
        self.links.entry(node.clone()).or_insert_with(begin)
    }

    /// Handles an incoming connection, which proves that the node is up. A broken link to it is redialed immediately.
    /// If there is no link, the node is greeted, since it might know that this node's files were rolled back.
    pub(super) fn node_connected(&mut self, node: &NodeAddr) {
        match self.links.get(node) {
            Some(link) => link.came(),
            None => {
                self.greet(node);
            }
        }
    }

    /// Counts a tick. Returns the nodes that count as deaf.
    pub(super) fn tick_silences(&mut self) -> &[NodeAddr] {
        self.silences.retain(|node, _| self.links.contains_key(node));
        self.deaf_nodes.clear();
        for (node, link) in &self.links {
            let Some(connection) = link.connection() else { continue };
            let silence = self.silences.entry(node.clone()).or_default();
            if DEAF_TICKS.contains(&silence.tick(connection.acknowledged_packets(), connection.sent_frames())) {
                self.deaf_nodes.push(node.clone());
            }
        }
        &self.deaf_nodes
    }

    /// Whether a node counted as deaf at the last tick.
    pub(super) fn is_deaf(&self, node: &NodeAddr) -> bool {
        self.deaf_nodes.contains(node)
    }

    /// The nodes whose links are not broken.
    pub(super) fn live_nodes(&self) -> impl Iterator<Item = &NodeAddr> {
        let is_broken = |link: &PeerLink| matches!(link.status().state, LinkState::Down { .. });
        self.links.iter().filter(move |(_, link)| !is_broken(link)).map(|(node, _)| node)
    }

    /// Returns one warning for each node whose link holds back entries or snapshots from this node, `from`.
    pub(super) fn warnings(&self, from: &NodeAddr, of_snapshots: Vec<(NodeAddr, SlowLink)>) -> Vec<String> {
        let of_entries = self.links.iter().filter_map(|(to, link)| Some((to.clone(), link.slow_link()?)));
        let slow_links: BTreeMap<_, _> = of_entries.chain(of_snapshots).collect();
        let warning = |(to, link): (NodeAddr, SlowLink)| {
            format!(
                "the link from {from} to {to} is slow, and the peers there wait for data: a connection gets {:.0} kB/s, \
                 with {:.1}% loss; check the network between these nodes",
                link.bytes_per_second / 1e3,
                link.loss_percent
            )
        };
        slow_links.into_iter().map(warning).collect()
    }

    /// Drops links that have been broken for a long time, unless their node is needed.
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

/// Why a bulk request to another node failed.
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
    /// The node responds, but not on its snapshot port.
    #[error("{0}")]
    BlockedPort(String),
    #[error("some of its peers cannot start")]
    Peers(Vec<PeerFailure>),
}

/// Executes a bulk request on another node. The body is the request's component, or empty.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_silent_only_while_something_awaits_its_acknowledgement() {
        let mut silence = Silence::default();
        let counters = [(1, 1), (1, 1), (1, 2), (1, 2), (1, 3), (2, 3), (2, 3)];
        assert_eq!(counters.map(|(acknowledged, sent)| silence.tick(acknowledged, sent)), [0, 0, 1, 2, 3, 0, 0]);
    }
}

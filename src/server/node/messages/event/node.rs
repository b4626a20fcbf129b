//! The events that come from other nodes.

use tokio::sync::oneshot;

use crate::raft::Envelope;
use crate::server::node::messages::wire::{PeerFrame, RemovalCheckFrame};
use crate::server::telemetry::refusals::Refusal;
use crate::store::SeenOpening;
use crate::types::{ClusterId, Incarnation, Index, NodeAddr};

pub(crate) enum NodeEvent {
    /// A message from a peer on another node to a local peer.
    PeerMessage { from: NodeAddr, frame: Box<PeerFrame> },
    /// A request or reply about whether a peer is still a member of its cluster.
    RemovalCheck { from: NodeAddr, frame: RemovalCheckFrame },
    /// Another node is alive. `process` identifies its process.
    NodeAlive { from: NodeAddr, process: u64, is_disk_full: bool },
    /// The time on another node's clock.
    Clock { node: NodeAddr, wall_ms: u64 },
    /// The process of another node has ended.
    ProcessEnded { node: NodeAddr },
    /// The CPU architecture of another node.
    Architecture { node: NodeAddr, name: String },
    /// Another node has connected to this one.
    Connected { node: NodeAddr },
    /// An event about the history of a node's store.
    History(HistoryEvent),
    /// The leader on another node has archived the entries up to `index`.
    Archived { from: NodeAddr, to: Incarnation, index: Index },
    /// The file of the snapshot that this message announces is durable. `handled` is dropped once the message is on its
    /// way to the peer, or cannot be used.
    SnapshotReceived { from: NodeAddr, frame: Box<PeerFrame>, handled: oneshot::Sender<()> },
    /// Asks whether the snapshot that belongs to this message may be received from the node that offers it.
    AuthorizeSnapshot {
        from: NodeAddr,
        cluster: ClusterId,
        envelope: Box<Envelope>,
        reply: oneshot::Sender<Result<(), Refusal>>,
    },
}

/// An event about the history of a node's store: see `crate::server::store_histories`.
pub(crate) enum HistoryEvent {
    /// Another node's files lack an opening that this node has seen, and that node must be notified.
    Tell { node: NodeAddr, seen: SeenOpening },
    /// Another node claims to have seen an opening that this node's files lack.
    Outdated { by: NodeAddr, seen: SeenOpening },
    /// Another node has a new store.
    OtherBeganAnew { node: NodeAddr },
    /// A single-node cluster is about to get peers on other nodes. The reply is sent once no older copy of this node's
    /// files can be mistaken for the current ones.
    BeforeGrowth { leader: Incarnation, reply: oneshot::Sender<Result<(), String>> },
    /// The history of this node's store has changed.
    Changed,
}

//! Says whether a cluster takes writes, and why not. Refusals, probes, `status` and the console all ask here.

use crate::protocol::{NodeRefusal, RequestError};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::HostedPeer;
use crate::types::{Incarnation, NodeAddr};

/// Why a cluster takes no writes. It still serves reads.
pub(super) enum WriteBlockage {
    /// No majority can store a write, because the disks of these nodes are full.
    Disks(Vec<NodeAddr>),
    /// The cluster grows, and the memory of its leader on this node is full. Administration continues.
    Memory(NodeAddr),
}

impl WriteBlockage {
    pub(super) fn into_error(self) -> RequestError {
        match self {
            Self::Disks(nodes) => RequestError::DiskFull { nodes },
            Self::Memory(node) => {
                RequestError::Invalid { reason: NodeRefusal::MemoryFull { node: node.as_str() }.encode() }
            }
        }
    }

    pub(super) fn nodes(&self) -> &[NodeAddr] {
        match self {
            Self::Disks(nodes) => nodes,
            Self::Memory(node) => std::slice::from_ref(node),
        }
    }
}

impl EventLoop {
    /// As far as this peer knows. Every peer knows of full disks, but only the leader of its own memory.
    fn write_blockage(&self, peer: &HostedPeer) -> Option<WriteBlockage> {
        let (raft, node) = (peer.replica.raft(), &self.parts.node);
        if raft.is_leader() && peer.replica.is_stalled() {
            return Some(WriteBlockage::Disks(vec![node.clone()]));
        }
        if !self.full_disks.is_empty()
            && let Some(nodes) = self.full_disks.blocking_writes(raft.configuration())
        {
            return Some(WriteBlockage::Disks(nodes));
        }
        (raft.is_leader() && self.memory_policy.refuses(raft.id())).then(|| WriteBlockage::Memory(node.clone()))
    }

    /// Returns `None` for a follower, which redirects clients to the leader and leaves the decision to it.
    pub(super) fn write_refusal(&self, peer: Incarnation) -> Option<WriteBlockage> {
        self.write_blockage(self.peers.get(&peer).filter(|peer| peer.replica.raft().is_leader())?)
    }

    /// Describes the blockage for an operator, to follow the name of the cluster.
    pub(super) fn describe_write_blockage(&self, peer: &HostedPeer) -> Option<String> {
        Some(match self.write_blockage(peer)? {
            WriteBlockage::Memory(node) => {
                format!("refuses writes, because it grows while the memory of {node} is full")
            }
            WriteBlockage::Disks(nodes) => {
                let nodes = nodes.iter().map(NodeAddr::as_str).collect::<Vec<_>>().join(", ");
                format!("takes no writes, because the disk of {nodes} is full")
            }
        })
    }

    /// The warnings of leaders that refuse writes, and of peers that cannot shorten their logs.
    pub(super) fn write_warnings(&self) -> Vec<String> {
        let leaders = self.peers.named().filter(|peer| peer.replica.raft().is_leader());
        let refusing =
            leaders.filter_map(|peer| Some(format!("{} {}", peer.record.peer, self.describe_write_blockage(peer)?)));
        refusing.chain(self.peers.named().filter_map(Self::space_warning)).collect()
    }
}

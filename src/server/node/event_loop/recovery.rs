//! Keeps the former members of a recovered cluster away from it. `raft::recovery` explains why that is needed.
//!
//! After the permanent loss of a majority, an operator has made a peer on this node the only member of its cluster,
//! under a new ID. If a lost peer comes back after all, it sends messages to the old ID, and this node replies that the
//! cluster was recovered without it. The returning peer then stops participating, and is deleted like any peer that has
//! left. The exception is a peer with commands that the recovered cluster lacks. These might be acknowledged writes, so
//! it keeps its files until an operator has inspected them.

use crate::raft::{Entry, LogOutline, LogRead, LogReadPurpose, Payload};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::NodeEvent;
use crate::server::node::messages::wire::{NodeFrame, RemovalCheck, RemovalCheckFrame};
use crate::store::{Store, StoreError};
use crate::types::{ClusterId, Incarnation, Index, NodeAddr, Term};
use crate::util::task;

/// Size of each log read while searching for commands, in bytes.
const READ_BYTES: usize = 64 << 10;

impl EventLoop {
    /// Replies to a message that is addressed to the old ID of a recovered peer. Returns whether it was such a message.
    pub(super) fn reply_if_recovered(
        &mut self,
        node: &NodeAddr,
        cluster: ClusterId,
        sender: Incarnation,
        former: Incarnation,
    ) -> bool {
        let recovered = self.parts.store.recovered_peers().get(&former);
        let Some(recovered) = recovered.filter(|recovered| recovered.cluster == cluster) else { return false };
        let content = RemovalCheck::Recovered { term: recovered.term, log: recovered.log.clone() };
        let frame = RemovalCheckFrame { cluster, from: former, to: sender, content };
        self.parts.network.send(node, true, &NodeFrame::RemovalCheck(frame));
        true
    }

    /// Handles another member's report that the cluster was recovered from that member's files. Peers that joined after
    /// the recovery ignore it: they only know the former member from their log.
    pub(super) fn recovered_without(
        &mut self,
        this: Incarnation,
        other: Incarnation,
        node: &NodeAddr,
        term: Term,
        log: &LogOutline,
    ) {
        let Some(peer) = self.peers.get_mut(&this) else { return };
        if peer.known_node(other) != Some(node) || !peer.is_from_before(term) {
            return;
        }
        peer.replica.exclude();
        let (missing, last, cluster) =
            (peer.replica.raft().first_missing_in(log), peer.replica.raft().last_index(), peer.cluster());
        self.touched.insert(this);
        let Some(from) = missing else { return self.remove_former_member(this) };
        let (store, events, node) = (self.parts.store.clone(), self.parts.events.clone(), node.clone());
        task::spawn_blocking(move || {
            // Otherwise the peer stays. It will ask again, even after a restart.
            if let Ok(false) = has_commands(&store, this, from, last) {
                let frame = RemovalCheckFrame { cluster, from: other, to: this, content: RemovalCheck::Left { term } };
                // Sending only fails if the event loop has ended.
                let _ = events.blocking_send(NodeEvent::RemovalCheck { from: node, frame });
            }
        });
    }
}

/// Whether a peer's log has any entry for its machine in `from..=last`. No-op and membership entries do not count.
fn has_commands(store: &Store, peer: Incarnation, mut from: Index, last: Index) -> Result<bool, StoreError> {
    let is_command = |entry: &Entry| !matches!(entry.payload, Payload::Noop | Payload::Membership(_));
    while from <= last {
        let read = LogRead { purpose: LogReadPurpose::Apply, from, to: last, max_bytes: READ_BYTES };
        let entries = store.read(peer, &read)?;
        if entries.iter().any(is_command) {
            return Ok(true);
        }
        from = Index(from.0 + entries.len() as u64);
    }
    Ok(false)
}

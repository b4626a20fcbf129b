//! Whose messages a peer accepts, and whether it is still a member of its cluster.
//!
//! **Other peers.** The log lists the members, but a peer also deals with peers that are not in its log. A joining peer
//! has an empty log, and knows the others from its [`Introduction`](crate::server::node::messages::wire::Introduction).
//! A peer that was down during a change hears from members that joined in the meantime. It accepts their messages, as
//! section 4.1 of the thesis requires: their node's certificate proves their address, and they identify the cluster by
//! its 128-bit ID. It rejects messages from peers whose removal is committed. The exception is a departing leader,
//! which leads until the change is committed and then names its successor.
//!
//! **Removed peers.** A removed peer must find out, so that its node can delete its files. Usually its own log shows
//! it. If it missed the last entries, it stops hearing from a leader, and asks the peers that it knows: the *removal
//! check*. Its node also searches for the cluster (`event_loop::surveys`), so that it can ask a leader that joined
//! later. Only a leader replies, and only a reply from one of these is trusted. The reply is definitive, because a
//! replica ID is created for one change, which one leader proposes in one term. If a leader of that or a later term
//! does not have the ID among its members, it never will. The leader does not reply while a change is being
//! coordinated, since new peers exist before they are in its log. If no node knows where the cluster is, the peer
//! stays until an operator deletes it.
//!
//! A peer that is alone according to its files has no other peer to ask. If the files are an older copy, its cluster
//! might have grown since and continued without it. It therefore asks all nodes that its own node is connected to, and
//! trusts any leader of its cluster.

use crate::raft::{Envelope, Raft};
use crate::server::node::peer::HostedPeer;
use crate::types::{ClusterId, Incarnation, Index, NodeAddr, PeerId, Term};

impl HostedPeer {
    pub(in crate::server::node) fn cluster(&self) -> ClusterId {
        self.record.genesis.cluster
    }

    /// Returns the node of another peer: from the log, from the introduction, or else from the source of its messages.
    pub(in crate::server::node) fn node_of(&self, other: Incarnation) -> Option<&NodeAddr> {
        self.known_node(other).or_else(|| self.directory.unknown_peers.get(&other))
    }

    /// Returns the node of another peer, if the log or the introduction lists it.
    pub(in crate::server::node) fn known_node(&self, other: Incarnation) -> Option<&NodeAddr> {
        let raft = self.replica.raft();
        let in_log = raft.address(other).map(PeerId::node);
        let introduced = self.directory.introduced_peers.get(&other);
        // Until a new peer's log has reached its own membership, the addresses in it can be outdated.
        if raft.configuration().contains(raft.id()) { in_log.or(introduced) } else { introduced.or(in_log) }
    }

    /// Whether to accept a message from `node`: its sender must live on that node, and must not have left the cluster.
    /// Records the node of an unknown sender.
    pub(in crate::server::node) fn accepts(&mut self, envelope: &Envelope, node: &NodeAddr) -> bool {
        !self.has_sender_left(envelope) && self.lives_on(envelope.from, node)
    }

    /// Whether the sender has left the cluster, and is not a departing leader.
    fn has_sender_left(&self, Envelope { from, term, .. }: &Envelope) -> bool {
        let raft = self.replica.raft();
        self.directory.former_members.contains(from) && !(raft.leader() == Some(*from) && raft.term() == *term)
    }

    /// Whether another peer lives on a node. An unknown peer is assumed to, and is recorded.
    fn lives_on(&mut self, other: Incarnation, node: &NodeAddr) -> bool {
        match self.node_of(other) {
            Some(known) => known == node,
            None => {
                self.directory.add_unknown(other, node);
                true
            }
        }
    }

    /// Updates the members if a new configuration has been committed.
    pub(in crate::server::node) fn update_members(&mut self) {
        let raft = self.replica.raft();
        let (configuration, at) = (raft.configuration(), raft.configuration_index());
        if at == self.directory.members_at || raft.committed().index < at {
            return;
        }
        if self.directory.members.is_empty() {
            // After a restart, the log's first configuration is the baseline for detecting members that have left.
            let snapshot = raft.snapshot().map_or(Index::ZERO, |meta| meta.position.index);
            self.directory.members = raft.configuration_at(snapshot.max(Index(1))).members();
        }
        self.directory.set_members(configuration.members(), at);
    }

    /// Whether this peer's own log shows that it has left its cluster.
    pub(in crate::server::node) fn has_left(&mut self, this: Incarnation) -> bool {
        let raft = self.replica.raft();
        let (configuration, at) = (raft.configuration(), raft.configuration_index());
        if configuration.contains(this) {
            self.directory.last_member_at = at;
            return false;
        }
        let committed = raft.committed();
        let is_over = configuration.is_settled() && committed.index >= at && self.replica.machine().0 >= at;
        // A new peer that replays the log from the start sees configurations from before it joined.
        let was_member = self.directory.last_member_at > Index::ZERO && self.directory.last_member_at < at;
        !configuration.voters.is_empty() && is_over && (was_member || committed.term > self.directory.introduced_term)
    }

    /// Whether the cluster, which is now in `recovered_term`, has been recovered since this peer last took part in it.
    pub(in crate::server::node) fn is_from_before(&self, recovered_term: Term) -> bool {
        Raft::is_recovered_between(self.replica.raft().term().max(self.directory.introduced_term), recovered_term)
    }

    /// Whether this peer's files are an older copy, so that members unknown to it might have removed it.
    pub(in crate::server::node) fn may_be_forgotten(&self, this_node: &NodeAddr) -> bool {
        let raft = self.replica.raft();
        let is_outdated = (raft.doubts_configuration() || raft.is_rolled_back()) && !raft.has_forked();
        is_outdated && self.other_nodes(this_node).next().is_none()
    }

    /// The node of the leader that a search has found, while this peer has none.
    pub(in crate::server::node) fn found_leader(&self) -> Option<&NodeAddr> {
        self.directory.found_cluster.as_ref()?.leader.as_ref().map(PeerId::node)
    }

    /// Whether no forced recovery lies between this peer and `term`. Across one, either side might have the only copy
    /// of acknowledged writes.
    pub(in crate::server::node) fn shares_history_with(&self, term: Term) -> bool {
        !self.is_from_before(term) && !Raft::is_recovered_between(term, self.replica.raft().term())
    }

    /// Whether this peer is a leader that knows for certain who is a member.
    pub(in crate::server::node) fn knows_members(&self) -> bool {
        let raft = self.replica.raft();
        let committed = raft.committed();
        let is_settled = raft.configuration().is_settled() && committed.index >= raft.configuration_index();
        let is_leader = !self.is_leftover() && self.is_running() && raft.is_leader() && committed.term == raft.term();
        is_leader && is_settled && !self.membership_change.is_coordinated()
    }

    /// Whether this peer leads the cluster of another local peer, and knows that the other is no longer a member.
    pub(in crate::server::node) fn knows_removed(&self, other: Incarnation, peer: &HostedPeer) -> bool {
        let raft = self.replica.raft();
        self.cluster() == peer.cluster()
            && self.knows_members()
            && peer.directory.introduced_term <= raft.term()
            && !peer.is_from_before(raft.term())
            && !raft.configuration().contains(other)
    }
}

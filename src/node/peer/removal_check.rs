//! Whose messages a peer accepts, and whether it is still a member of its cluster.
//!
//! **Other peers.** The log names the members, but a peer also deals with others. A peer that was created to join a
//! cluster has an empty log, and knows the others from its [`Introduction`](crate::node::messages::wire::Introduction). A peer
//! that was down during a change hears from members that joined meanwhile. It accepts their messages, as section 4.1 of
//! the thesis requires: their node's certificate proves where they are, and they name the cluster by its 128-bit ID. It
//! accepts none from peers that have left by committed entries, except from a leader that leaves: that leads until the
//! change is committed, and then names its successor.
//!
//! **Removed peers.** A peer that was removed must notice it, so its node can delete its files. Usually its own log
//! tells. If it did not get the last entries, it hears of no leader, and asks the peers that it knows: the *removal
//! check*. Only a leader answers, and only a known peer is believed. The answer is certain: a replica ID is created for
//! one change, which one leader proposes in one term. A leader of that term or of a later one that does not have the ID
//! among its members never will. While a change is being coordinated the leader does not answer, since new peers exist
//! before they are in its log. If all peers that it knows are gone too, a removed peer stays, which does no harm.
//!
//! A peer that is alone by its files knows nobody to ask. If these are an older copy, its cluster may have grown since,
//! and gone on without it. So it asks all nodes that its own node is connected to, and believes each leader of its
//! cluster.

use crate::node::peer::HostedPeer;
use crate::raft::{Envelope, Raft};
use crate::types::{ClusterId, Incarnation, Index, NodeAddr, PeerId, Term};

impl HostedPeer {
    pub(in crate::node) fn cluster(&self) -> ClusterId {
        self.record.genesis.cluster
    }

    /// The node of another peer: from the log, from the introduction, or else from where its messages come.
    pub(in crate::node) fn node_of(&self, other: Incarnation) -> Option<&NodeAddr> {
        self.known_node(other).or_else(|| self.directory.unknown_peers.get(&other))
    }

    /// The node of another peer, if the log or the introduction names it.
    pub(in crate::node) fn known_node(&self, other: Incarnation) -> Option<&NodeAddr> {
        let raft = self.replica.raft();
        let in_log = raft.address(other).map(PeerId::node);
        let introduced = self.directory.introduced_peers.get(&other);
        // Before its log has reached its own membership, a new peer may find addresses there that are out of date.
        if raft.configuration().contains(raft.id()) { in_log.or(introduced) } else { introduced.or(in_log) }
    }

    /// Whether to accept a message from this node: its sender has not left the cluster, and lives on that node.
    /// Remembers the node of an unknown sender.
    pub(in crate::node) fn accepts(&mut self, envelope: &Envelope, node: &NodeAddr) -> bool {
        !self.has_sender_left(envelope) && self.lives_on(envelope.from, node)
    }

    /// Whether the sender has left the cluster, and is not a leader that leaves.
    fn has_sender_left(&self, Envelope { from, term, .. }: &Envelope) -> bool {
        let raft = self.replica.raft();
        self.directory.former_members.contains(from) && !(raft.leader() == Some(*from) && raft.term() == *term)
    }

    /// Whether another peer lives on a node, as far as known.
    fn lives_on(&mut self, other: Incarnation, node: &NodeAddr) -> bool {
        match self.node_of(other) {
            Some(known) => known == node,
            None => {
                self.directory.add_unknown(other, node);
                true
            }
        }
    }

    /// Updates the members if another configuration is committed.
    pub(in crate::node) fn update_members(&mut self) {
        let raft = self.replica.raft();
        let (configuration, at) = (raft.configuration(), raft.configuration_index());
        if at == self.directory.members_at || raft.committed().index < at {
            return;
        }
        if self.directory.members.is_empty() {
            // After a restart, the log's first configuration says who may have left since.
            let snapshot = raft.snapshot().map_or(Index::ZERO, |meta| meta.position.index);
            self.directory.members = raft.configuration_at(snapshot.max(Index(1))).members();
        }
        self.directory.set_members(configuration.members(), at);
    }

    /// Whether this peer has left its cluster, by its own log.
    pub(in crate::node) fn has_left(&mut self, this: Incarnation) -> bool {
        let raft = self.replica.raft();
        let (configuration, at) = (raft.configuration(), raft.configuration_index());
        if configuration.contains(this) {
            self.directory.last_member_at = at;
            return false;
        }
        let committed = raft.committed();
        let is_over = configuration.is_settled() && committed.index >= at && self.replica.machine().0 >= at;
        // A new peer that reads the log from its beginning meets configurations from before it joined.
        let was_member = self.directory.last_member_at > Index::ZERO && self.directory.last_member_at < at;
        !configuration.voters.is_empty() && is_over && (was_member || committed.term > self.directory.introduced_term)
    }

    /// Whether the cluster was recovered after this peer was in it, and is in this term now.
    pub(in crate::node) fn is_from_before(&self, recovered_term: Term) -> bool {
        Raft::is_recovered_between(self.replica.raft().term().max(self.directory.introduced_term), recovered_term)
    }

    /// Whether this peer may have been removed by members of which it knows none, as its files are an older copy.
    pub(in crate::node) fn may_be_forgotten(&self, this_node: &NodeAddr) -> bool {
        let raft = self.replica.raft();
        let is_outdated = (raft.doubts_configuration() || raft.is_rolled_back()) && !raft.has_forked();
        is_outdated && self.other_nodes(this_node).next().is_none()
    }

    /// Whether this peer is a leader that knows for certain who is a member.
    pub(in crate::node) fn knows_members(&self) -> bool {
        let raft = self.replica.raft();
        let committed = raft.committed();
        let is_settled = raft.configuration().is_settled() && committed.index >= raft.configuration_index();
        let is_leader = self.stopped.is_none() && raft.is_leader() && committed.term == raft.term();
        is_leader && is_settled && !self.membership_change.is_coordinated()
    }

    /// Whether this peer leads the cluster of another peer on this node, and knows that the other is no member any
    /// more.
    pub(in crate::node) fn knows_removed(&self, other: Incarnation, peer: &HostedPeer) -> bool {
        let raft = self.replica.raft();
        self.cluster() == peer.cluster()
            && self.knows_members()
            && peer.directory.introduced_term <= raft.term()
            && !peer.is_from_before(raft.term())
            && !raft.configuration().contains(other)
    }
}

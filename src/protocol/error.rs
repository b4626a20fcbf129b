//! Why requests fail.

use serde::{Deserialize, Serialize};

use crate::access::{AccessDenied, AccessRefusal};
use crate::protocol::{BackendFault, ChangeRefusal, PeerFailure, SessionRefusal, UpgradeRefusal, format_failures};
use crate::types::{Index, NodeAddr, PeerId};

/// Why a request failed, and whether it might have changed anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestError {
    /// Only the leader accepts this request, or the node no longer has the peer but knows where its cluster is. Nothing
    /// was changed.
    #[error(
        "this peer is not the leader{}",
        match leader { Some(leader) => format!("; {leader} is"), None => String::new() }
    )]
    NotLeader {
        /// The leader, if this peer knows it. A node without the peer names any member.
        leader: Option<PeerId>,
    },
    /// The peer reached no leader in time. Nothing was changed.
    #[error("the cluster has no leader that this peer can reach; are most of its peers running?")]
    NoLeader,
    /// The peer has too many requests waiting, or is still starting its backend. Nothing was changed.
    #[error("the peer is starting its backend, or has too many requests waiting (overloaded); try again in a moment")]
    Overloaded,
    /// The leader changed, and another entry took the write's place in the log. The write was not applied and never
    /// will be.
    #[error("the leader changed before the write was replicated; it was not applied")]
    NotApplied,
    /// The disks of so many nodes are full that no majority could store the write. Nothing was changed. Reads still
    /// work.
    #[error("the disk of {} is full: the write was refused; make room there, or try again later", format_nodes(nodes))]
    DiskFull {
        /// The nodes whose disks are full.
        nodes: Vec<NodeAddr>,
    },
    /// The write might have been applied, or might be applied later.
    #[error("it is not known whether the write was applied")]
    Unknown,
    /// The node has no peer of this name. Nothing was changed.
    #[error("there is no peer '{name}' on node {node}")]
    NoSuchPeer {
        /// The requested name.
        name: String,
        /// The node that received the request.
        node: NodeAddr,
    },
    /// The peer has stopped and serves nothing until an operator intervenes, or its node has no memory for queries at
    /// the moment. Nothing was changed.
    #[error("the peer has stopped: {reason}")]
    PeerStopped {
        /// Why the peer stopped.
        reason: String,
    },
    /// The peer is in quarantine: its state differs from the majority's, or it lacks the component that it needs to
    /// continue. A snapshot from the leader replaces its state. Other peers can answer meanwhile.
    #[error("the peer is in quarantine until a snapshot has replaced its state; use another peer meanwhile")]
    Quarantined,
    /// The backend failed while it ran the query. The state is unaffected.
    #[error("the backend crashed on this query ({message}); the state is not affected")]
    BackendFault {
        /// How it failed.
        message: String,
    },
    /// The backend failed while it ran the command. Every replica has skipped the command, so it changed nothing.
    #[error("the backend crashed on this command ({fault}); it was skipped and changed nothing")]
    Skipped {
        /// The command's index in the log.
        index: Index,
        /// How the backend failed.
        fault: BackendFault,
    },
    /// The request needs an admin certificate; an access list cannot permit it. Nothing was changed.
    #[error("this needs an admin certificate; yours is for {identity}")]
    PermissionDenied {
        /// The identity in the client's certificate.
        identity: String,
    },
    /// The cluster's access list does not allow it. Nothing was changed.
    #[error(transparent)]
    AccessDenied(AccessDenied),
    /// The access list was not replaced. Nothing was changed.
    #[error(transparent)]
    AccessNotSet(AccessRefusal),
    /// The node cannot carry out this request. Nothing was changed.
    #[error("{reason}")]
    Invalid {
        /// What is wrong with the request.
        reason: String,
    },
    /// The cluster was not created. The nodes have discarded what they had prepared.
    #[error("the cluster was not created: {}", format_failures(failures))]
    NotCreated {
        /// Every peer that could not start, with the reason.
        failures: Vec<PeerFailure>,
    },
    /// The cluster's peers were not changed, or the change was not seen to complete.
    /// [`has_begun`](ChangeRefusal::has_begun) distinguishes the two.
    #[error(transparent)]
    NotChanged(ChangeRefusal),
    /// The cluster was not deleted because some of its nodes did not answer. Nothing was changed.
    #[error(
        "the cluster was not deleted, because some nodes did not answer (start them, or delete it by force): {}",
        format_failures(failures)
    )]
    NotDeleted {
        /// Every peer whose node did not answer, with the reason.
        failures: Vec<PeerFailure>,
    },
    /// Some peers could not be deleted. If they are a majority, the cluster still runs.
    #[error(
        "these peers were not deleted, and if they are a majority, the cluster still runs: {}",
        format_failures(failures)
    )]
    PartlyDeleted {
        /// Every peer that remains, with the reason.
        failures: Vec<PeerFailure>,
    },
    /// Leadership was not transferred to the requested peer in time. It may still change.
    #[error("leadership was not handed to {to}: {reason}")]
    NotTransferred {
        /// The peer that was to become leader.
        to: PeerId,
        /// Why it is not the leader.
        reason: String,
    },
    /// Only the client that opened a session can use it.
    #[error("the session was opened by another client, or with another secret")]
    NotYourSession,
    /// The client has resumed the session on another stream, so this stream ends.
    #[error("the client has resumed the session on another stream")]
    Superseded,
    /// No session was opened.
    #[error("no session was opened: {0}")]
    NotOpened(SessionRefusal),
    /// The client has too many unanswered requests, watches too much data, or does not read its answers. In a session,
    /// the stream ends and the session continues.
    #[error("the client has too many unanswered requests or unread answers, or watches too many keys")]
    TooMuch,
    /// The node is stopping. Send the request to another node.
    #[error("the node is stopping")]
    Stopping,
    /// The cluster was not upgraded: all its replicas keep their backend.
    #[error(transparent)]
    NotUpgraded(UpgradeRefusal),
}

fn format_nodes(nodes: &[NodeAddr]) -> String {
    let names: Vec<_> = nodes.iter().map(NodeAddr::as_str).collect();
    names.join(" and of ")
}

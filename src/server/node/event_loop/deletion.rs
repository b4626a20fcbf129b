//! Finds the peers that are discarded when a cluster is deleted. `coordinator::delete` discards them.

use crate::access::AccessList;
use crate::protocol::{ChangeRefusal, RequestError};
use crate::raft::Configuration;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::wire::ClusterSpec;
use crate::sys::clock::wall_clock_ms;
use crate::types::PeerId;

impl EventLoop {
    /// Lists all peers of a cluster according to its leader or, for a forced deletion, according to the named peer.
    pub(super) fn plan_deletion(&mut self, name: &str, is_forced: bool) -> Result<ClusterSpec, RequestError> {
        // No redirect: a client that names a former member means only that one.
        if self.hosted(name).is_none() {
            return Err(RequestError::NoSuchPeer { name: name.to_owned(), node: self.parts.node.clone() });
        }
        let (this, peer) = if is_forced { self.peer_named(name)? } else { self.leader_named(name)? };
        let raft = peer.replica.raft();
        let configuration = raft.configuration();
        let is_uncommitted = raft.committed().index < raft.configuration_index();
        let is_changing = is_uncommitted || peer.membership_change.is_coordinated() || !configuration.is_settled();
        if !is_forced && is_changing {
            return Err(RequestError::NotChanged(ChangeRefusal::InProgress));
        }
        let Configuration { voters, outgoing, learners, .. } = configuration;
        let mut peers: Vec<_> = voters.iter().chain(outgoing).chain(learners).collect();
        peers.sort_unstable();
        peers.dedup();
        let mut peers: Vec<_> = peers.into_iter().map(|(member, peer)| (*member, PeerId::clone(peer))).collect();
        // A peer with an empty log knows at least itself.
        if peers.iter().all(|(member, _)| *member != this) {
            peers.push((this, peer.record.peer.clone()));
        }
        let genesis = peer.record.genesis.clone();
        Ok(ClusterSpec {
            cluster: genesis.cluster,
            peers,
            component: genesis.component,
            config: genesis.config,
            settings: genesis.settings,
            access: AccessList::default(),
            time_ms: wall_clock_ms(),
            introduction: None,
            base: None,
        })
    }
}

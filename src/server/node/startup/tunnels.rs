//! Opens a node's port for tunnels, and decides where they may lead.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::protocol::location::Survey;
use crate::server::fleet::Fleet;
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::transport::{KnownNodes, TransportError};
use crate::types::NodeAddr;

/// Binds the port, for the runtime that will serve it.
pub(super) fn bind(address: SocketAddr, runtime: &Handle) -> Result<TcpListener, TransportError> {
    let _entered = runtime.enter();
    let listen = || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };
    listen().map_err(|source| TransportError::of_tunnel_port(address, source))
}

/// A node's seeds, its fleet, and the nodes of its present and former clusters.
pub(super) struct Neighbors {
    pub(super) seeds: BTreeSet<NodeAddr>,
    pub(super) fleet: Option<Fleet>,
    pub(super) events: LoopHandle,
}

impl KnownNodes for Neighbors {
    fn contains<'a>(&'a self, node: &'a NodeAddr) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let is_in_fleet = self.fleet.as_ref().is_some_and(|fleet| fleet.contains(node));
            is_in_fleet || self.seeds.contains(node) || self.shares_cluster_with(node).await
        })
    }
}

impl Neighbors {
    async fn shares_cluster_with(&self, node: &NodeAddr) -> bool {
        let survey = Box::new(Survey { member_on: Some(node.clone()), ..Survey::default() });
        let answer = self.events.ask(|reply| ClientEvent::Survey { survey, reply });
        answer.await.is_ok_and(|answer| !answer.locations.is_empty() || answer.known_nodes.contains(node))
    }
}

//! Exchanges the time with other nodes and reports clock skew. `clocks` decides which time to use. Nodes
//! announce their CPU architecture in the same exchange.

use std::collections::BTreeSet;

use crate::server::clocks::warning;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::wire::NodeFrame;
use crate::server::telemetry::architectures;
use crate::server::telemetry::recent::Severity;
use crate::sys::clock::wall_clock_ms;
use crate::types::NodeAddr;

impl EventLoop {
    /// Sends the time to a node that has just connected, since a peer that joins there might become leader before the
    /// next exchange.
    pub(super) fn send_time(&mut self, node: &NodeAddr) {
        self.parts.network.send(node, true, &NodeFrame::Clock { wall_ms: wall_clock_ms() });
    }

    /// Every few seconds, sends the time to the nodes that share a cluster with this one, and compares all clocks.
    ///
    /// The first exchange happens right after startup, so these nodes immediately learn this store's new history (see
    /// `crate::server::store_histories`), even if this node has nothing else to send them.
    pub(super) fn exchange_time(&mut self) {
        let monotonic_ms = self.now().monotonic_ms;
        if !self.clocks.compared.is_send_due(monotonic_ms) {
            return;
        }
        let time = NodeFrame::Clock { wall_ms: wall_clock_ms() };
        let architecture = NodeFrame::Architecture(architectures::OWN.to_owned());
        let others: BTreeSet<_> = self.peers.values().flat_map(|peer| peer.other_nodes(&self.parts.node)).collect();
        self.parts.network.drop_broken_links(|node| others.contains(node));
        for node in others {
            self.parts.network.send(node, true, &time);
            self.parts.network.send(node, true, &architecture);
        }
        for (node, ahead) in self.clocks.find_wrong(monotonic_ms) {
            match ahead {
                Some(ahead) => {
                    let warning = warning(&node, ahead);
                    tracing::warn!("{warning}");
                    self.parts.recent.add(Severity::Warning, None, warning);
                }
                None => tracing::info!(%node, "the node's clock is correct again, or the node is silent"),
            }
        }
    }
}

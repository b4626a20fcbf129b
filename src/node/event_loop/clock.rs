//! Exchanges the time with other nodes, and reports wrong clocks. `node::clock` decides which time to use. The nodes
//! tell each other their processors' architecture at the same time.

use std::collections::BTreeSet;

use crate::node::event_loop::state::EventLoop;
use crate::node::messages::wire::NodeFrame;
use crate::node::safety::clock::warning;
use crate::node::telemetry::architectures;
use crate::node::telemetry::recent::Severity;
use crate::node::timing::wall_clock_ms;
use crate::types::NodeAddr;

impl EventLoop {
    /// Sends the time to a node that has just connected: a peer that joins there may lead before the next exchange.
    pub(super) fn send_time(&mut self, node: &NodeAddr) {
        self.parts.network.send(node, true, &NodeFrame::Clock { wall_ms: wall_clock_ms() });
    }

    /// Sends the time to the nodes that share a cluster with this one, and compares all clocks, every few seconds.
    ///
    /// The first time is right after the start, so all of these nodes get the new history of this store at once (see
    /// `store_histories`), even if this node has nothing else to send them.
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
                None => tracing::info!(%node, "the node's clock is right again, or the node is silent"),
            }
        }
    }
}

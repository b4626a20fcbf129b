//! Decides whether a canary may run alongside a peer, and starts it. `workers::canary` runs it.

use crate::protocol::RequestError;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::CanaryEvent;
use crate::server::node::messages::plan::CanaryPlan;
use crate::server::node::peer::lifecycle::Need;
use crate::server::workers::job::MachineJob;

impl EventLoop {
    pub(super) fn handle_canary_event(&mut self, event: CanaryEvent) {
        match event {
            CanaryEvent::Plan { peer, reply } => drop(reply.send(self.plan_canary(&peer))),
            CanaryEvent::Begin { peer, order } => match self.peers.holder_of(&peer) {
                Some(incarnation) => self.parts.workers.give(incarnation, MachineJob::Canary(order)),
                None => tracing::warn!(peer, "a canary cannot begin: its peer is gone"),
            },
        }
    }

    fn plan_canary(&mut self, name: &str) -> Result<CanaryPlan, RequestError> {
        let (_, peer) = self.peer_named(name)?;
        peer.check_serves(Need::Replica)?;
        if peer.replica.quarantine().is_some() {
            return Err(RequestError::Quarantined);
        }
        let this = &peer.record.peer;
        let others = peer.membership().peers.into_iter().filter(|other| other != this);
        let others: Vec<_> = others.map(|other| other.to_string()).collect();
        if peer.replica.raft().is_leader() && !others.is_empty() {
            let reason =
                format!("{this} leads, and a canary would slow it down: name another peer, {}", others.join(" or "));
            return Err(RequestError::Invalid { reason });
        }
        let (applied, _) = peer.replica.machine();
        Ok(CanaryPlan { peer: this.clone(), genesis: peer.genesis_with(peer.component()), applied })
    }
}

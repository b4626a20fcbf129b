//! Records recent hash chains of the node's backends, and their defects, for `workers::backend::reproducibility`.

use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::hints::ChainRecords;
use crate::server::node::peer::HostedPeer;
use crate::server::node::timing::ELECTION_TICKS;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::backend::reproducibility::defect::{ChainRecord, Defect};
use crate::types::Incarnation;

/// The ticks between two records, for each thousand peers.
const RECORD_TICKS: usize = 2 * ELECTION_TICKS as usize;

impl EventLoop {
    pub(super) fn tick_chains(&self) {
        let interval = RECORD_TICKS * self.peers.len().div_ceil(1000).max(1);
        if (self.quiescence.ticks as usize).is_multiple_of(interval) {
            self.record_chains();
        }
    }

    pub(super) fn record_chains(&self) {
        self.parts.chains.records.send_if_modified(|records| {
            let backends = self.peers.iter().filter(|(_, peer)| peer.state_usage.get().is_none());
            let latest: ChainRecords = backends.map(|(id, peer)| (*id, record_of(peer, records.get(id)))).collect();
            std::mem::replace(records, latest) != *records
        });
    }

    pub(super) fn defect_changed(&mut self, incarnation: Incarnation, defect: Option<Defect>) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        peer.defect = defect;
        peer.replica.set_snapshots_lossy(defect.is_some());
        peer.replica.keep_log(defect.is_some_and(Defect::keeps_log));
        if let Some(defect) = defect {
            let text = defect.warning(&peer.record.peer);
            tracing::error!("{text}");
            self.parts.recent.add(Severity::Error, Some(peer.record.peer.name()), text);
        }
    }
}

fn record_of(peer: &HostedPeer, earlier: Option<&ChainRecord>) -> ChainRecord {
    let chain = match earlier.and_then(|record| record.chain) {
        // The replay has yet to get there.
        Some((position, chain)) if position.index > peer.replica.machine().0 => Some((position, chain)),
        _ => peer.replica.trusted_chain(),
    };
    ChainRecord { chain, defect: peer.defect }
}

//! Records recent hash chains of the node's peers, against which their replays are checked after a restart: those of
//! backends in `workers::backend::serde_snapshots`, and those of services in `replica::replay_check`.

use crate::protocol::GuestFault;
use crate::raft::PersistentState;
use crate::server::config::Isolation;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::{HostedPeer, UncheckedReplay};
use crate::server::node::safety::replay::ServiceRecord;
use crate::server::node::timing::ELECTION_TICKS;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::backend::serde_snapshots::defect::{ChainRecord, Defect};
use crate::types::{Incarnation, Index, Term};
use crate::wasm::ENGINE;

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
        self.parts.chains.update(|records| {
            let backends = self.peers.iter().filter(|(_, peer)| peer.state_usage.get().is_none());
            backends.map(|(id, peer)| (*id, backend_record(peer, records.get(id)))).collect()
        });
        self.parts.service_chains.update(|records| {
            self.peers.iter().filter_map(|(id, peer)| Some((*id, service_record(peer, records.get(id))?))).collect()
        });
    }

    /// Reports a peer that has just failed to reproduce an applied entry, or ends that report.
    pub(super) fn replay_check_changed(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        let name = peer.record.peer.name();
        let record = self.parts.service_chains.record_of(incarnation).filter(|_| peer.replica.contradicts_record());
        let exceeded = || peer.replica.exceeded_margin().map(|(on, fault)| exceeded_margin(name, *on, fault.kind));
        peer.wrong_replay = record.map(|record| record.contradiction(name)).or_else(exceeded);

        if let Some(text) = &peer.wrong_replay {
            tracing::error!(peer = %peer.record.peer, "{text}");
            self.parts.recent.add(Severity::Error, Some(name), text.clone());
        }
    }

    pub(super) fn defect_changed(&mut self, incarnation: Incarnation, defect: Option<Defect>) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        peer.defect = defect;
        peer.replica.set_snapshots_lossy(defect.is_some());
        // A defect can make the main machine answer queries.
        peer.replica.set_instance_shared(self.parts.isolation == Isolation::Shared || defect.is_some());
        peer.update_kept_log();
        if let Some(defect) = defect {
            let text = defect.warning(&peer.record.peer);
            tracing::error!("{text}");
            self.parts.recent.add(Severity::Error, Some(peer.record.peer.name()), text);
        }
    }
}

/// Describes a peer whose engine fails on an entry that was applied before, and what the operator should do.
fn exceeded_margin(name: &str, on: Index, fault: GuestFault) -> String {
    format!(
        "it cannot apply entry {on} ({fault}), which was applied before, so it answers nothing and keeps its files. Its \
         engine, {ENGINE}, might count more than the one that has applied it. A peer that has the state sends it once it \
         leads. If there is none, start the cluster's nodes on the former engine again. To skip the entry instead, which \
         can undo an acknowledged write, stop the nodes and run `zraft store accept-replay LOG_DIR {name}`"
    )
}

/// The entries of a log that neither its snapshot nor the record covers, if they might have been applied before.
pub(super) fn unchecked_replay(restored: &PersistentState, record: Option<&ServiceRecord>) -> Option<UncheckedReplay> {
    let snapshot = restored.snapshot.as_ref().map(|meta| meta.position.index);
    let covered = snapshot.max(record.map(|record| record.position.index)).unwrap_or_default();
    let has_had_leader = restored.last_position().term > Term(1);
    let former_engine = record.and_then(ServiceRecord::other_engine).map(str::to_owned);
    (has_had_leader && covered < restored.last).then(|| UncheckedReplay { from: covered.next(), former_engine })
}

/// Logs a service's replay that no record checks. Only another engine makes that a risk.
pub(super) fn log_unchecked_replay(peer: &mut HostedPeer) {
    const TEXT: &str = "no recorded hash chain covers the last entries: only other peers can check their replay";
    let Some(UncheckedReplay { from, former_engine }) = peer.unchecked_replay.take() else { return };
    match former_engine {
        Some(former_engine) => {
            tracing::warn!(peer = %peer.record.peer, %from, former_engine, "the engine has changed, and {TEXT}");
        }
        None => tracing::info!(peer = %peer.record.peer, %from, "{TEXT}"),
    }
}

fn service_record(peer: &HostedPeer, earlier: Option<&ServiceRecord>) -> Option<ServiceRecord> {
    if peer.replica.unconfirmed_record().is_some() {
        return earlier.cloned();
    }

    let runs_service = peer.state_usage.get().is_some();
    let (position, chain) = peer.replica.trusted_chain().filter(|_| runs_service)?;
    Some(ServiceRecord::new(position, chain))
}

fn backend_record(peer: &HostedPeer, earlier: Option<&ChainRecord>) -> ChainRecord {
    let chain = match earlier.and_then(|record| record.chain) {
        // The replay has yet to get there.
        Some((position, chain)) if position.index > peer.replica.machine().0 => Some((position, chain)),
        _ => peer.replica.trusted_chain(),
    };
    ChainRecord { chain, defect: peer.defect }
}

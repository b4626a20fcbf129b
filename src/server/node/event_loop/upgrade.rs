//! Upgrades on the leader's node: the plan and the log entry. `coordinator::upgrade` drives an upgrade.

use crate::feature_level::FeatureLevel;
use crate::protocol::pending_work::TIMERS_LOST;
use crate::protocol::{RequestError, UpgradeRefusal};
use crate::raft::Upgrade;
use crate::replica::Answer;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::waiting_clients::RequestKind;
use crate::server::node::messages::event::UpgradeEvent;
use crate::server::node::messages::plan::{BeginUpgrade, UpgradePlan};
use crate::server::node::messages::replies::ReplyTo;
use crate::server::workers::backend::trial::order::Purpose;
use crate::server::workers::job::MachineJob;
use crate::types::Digest;

impl EventLoop {
    pub(super) fn handle_upgrade_event(&mut self, event: UpgradeEvent) {
        match event {
            UpgradeEvent::Plan { peer, reply } => drop(reply.send(self.plan_upgrade(&peer))),
            UpgradeEvent::Try { peer, order } => {
                self.abandon_unasked_trial();
                if let Some(incarnation) = self.peers.holder_of(&peer)
                    && let Some(peer) = self.peers.get(&incarnation)
                {
                    if let Purpose::Upgrade { component, .. } = order.purpose {
                        self.creations.mark_tried(peer.record.genesis.cluster, component);
                    }
                    self.parts.workers.give(incarnation, MachineJob::Trial(order));
                }
            }
            UpgradeEvent::Samples { peer, cluster, from, reply } => self.send_samples((&peer, cluster), &from, reply),
            UpgradeEvent::Begin { begin, reply } => self.begin_upgrade(begin, reply),
            UpgradeEvent::Keep { cluster, component, reply } => {
                let now_ms = self.now().monotonic_ms;
                self.creations.keep_component(cluster, component, now_ms);
                self.kept_components.insert(component);
                let _ = reply.send(());
            }
            UpgradeEvent::Ready { component } => self.component_ready(component),
            UpgradeEvent::NotFound { incarnation, component } => self.component_not_found(incarnation, component),
            UpgradeEvent::SnapshotUsable { from, frame, component } => {
                if let Some(position) = frame.snapshot()
                    && let Some(peer) = self.peers.get_mut(&frame.message.envelope.to)
                {
                    peer.keep_logged_components();
                    peer.used_components.keep_until(position.index.next(), component);
                    self.delete_duplicate_snapshot(frame.message.envelope.to, position);
                }
                self.creations.release_component(frame.cluster, component);
                self.deliver_message(&from, frame);
            }
        }
    }

    fn plan_upgrade(&mut self, name: &str) -> Result<UpgradePlan, RequestError> {
        let (_, peer) = self.leader_named(name)?;
        if !peer.replica.knows_component() {
            return Err(RequestError::Overloaded);
        }
        peer.replica.check_level(FeatureLevel::UPGRADES).map_err(RequestError::NotUpgraded)?;
        let raft = peer.replica.raft();
        let members = raft.configuration().members().into_iter();
        let members = members.filter_map(|member| Some((member, raft.address(member)?.clone()))).collect();
        let genesis = peer.genesis_with(peer.component());
        Ok(UpgradePlan { genesis, leader: peer.record.peer.clone(), members })
    }

    /// Proposes the entry of an upgrade, if a quorum has the component.
    fn begin_upgrade(&mut self, begin: BeginUpgrade, reply: ReplyTo) {
        let BeginUpgrade { peer, upgrade, ready, failures, timeout_ms } = begin;
        let times = self.round_times;
        let loses_timers = self.loses_timers(&upgrade);
        let refusal = self.upgrade_memory_refusal(&peer);
        let Some((ticket, peer)) = self.register_client(&peer, RequestKind::Upgrade, reply) else { return };
        if let Some(error) = refusal {
            return self.answer_client(Answer { ticket, result: Err(error) });
        }

        let configuration = peer.replica.raft().configuration();
        if configuration.has_quorum(|voter| ready.contains(&voter)) {
            let (component, now) = (upgrade.to, peer.now(times));
            peer.replica.upgrade(ticket, upgrade, now.monotonic_ms.saturating_add(timeout_ms), now);
            if let Some(entry) = peer.replica.position_of_write(ticket) {
                tracing::info!(peer = %peer.record.peer, %entry, %component, "proposed an upgrade of the component");
            }
            if loses_timers {
                tracing::warn!(peer = %peer.record.peer, %component, "in this upgrade, {TIMERS_LOST}");
            }
            return;
        }
        let error = RequestError::NotUpgraded(UpgradeRefusal::NotDistributed(failures));
        self.answer_client(Answer { ticket, result: Err(error) });
    }

    fn loses_timers(&self, upgrade: &Upgrade) -> bool {
        let has_timers = |component| self.parts.registry.loaded_backend(component).map(|backend| backend.has_timers());
        has_timers(upgrade.from) == Some(true) && has_timers(upgrade.to) == Some(false)
    }

    /// Resumes the peers that were waiting for a component that is now available.
    fn component_ready(&mut self, component: Digest) {
        for (incarnation, peer) in self.peers.iter_mut() {
            peer.replica.component_ready(component);
            self.touched.insert(*incarnation);
            if peer.is_missing(component) {
                self.parts.workers.give(*incarnation, MachineJob::RetryStart);
            }
        }
    }
}

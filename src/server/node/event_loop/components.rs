//! Fetches missing components from other nodes, and unloads and deletes unused ones.
//!
//! Three things can need a missing component: a machine's state (`machine_lacks_component`), an upgrade in a replica's
//! log (`EventLoop::carry_out_effects`), and a received snapshot (`receive_snapshot`). The coordinator asks the other
//! nodes, and reports the result as an [`UpgradeEvent`].

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::machine::Genesis;
use crate::replica::DiskTrouble;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::{CoordinatorEvent, UpgradeEvent};
use crate::server::node::messages::wire::PeerFrame;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::lifecycle::Transition;
use crate::server::node::timing::ELECTION_TICKS;
use crate::server::workers::components::MissingComponent;
use crate::types::{Digest, Incarnation, NodeAddr};
use crate::util::task;

/// Delay before asking all nodes again for a component that none could provide.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Ticks between two searches for unused components. A search visits every peer, but no file.
const SWEEP_TICKS: u32 = 3 * ELECTION_TICKS;

impl EventLoop {
    /// Handles a machine that cannot be built because its component's file is missing or damaged.
    pub(super) fn machine_lacks_component(&mut self, incarnation: Incarnation, missing: MissingComponent) {
        let Some(peer) = self.running_peer(incarnation) else { return };
        let component = missing.component;
        tracing::error!(peer = %peer.record.peer, %component, reason = missing.reason,
            "the machine of the peer waits for a component: asking the other nodes for it");
        let is_first = peer.machine_state().obstacles().missing_component.is_none();
        self.machine_changed(incarnation, Transition::MissingComponent(missing));
        self.fetch_component(incarnation, component, if is_first { Duration::ZERO } else { RETRY_AFTER });
    }

    /// Handles a component that no other node could provide. Notifies the replica, which might get a later snapshot
    /// instead, and retries if the peer still needs the component.
    pub(super) fn component_not_found(&mut self, incarnation: Incarnation, component: Digest) {
        let Some(peer) = self.running_peer(incarnation) else { return };
        let is_missing = peer.is_missing(component);
        if !is_missing && !peer.replica.raft().upgrades().iter().any(|(_, needed)| *needed == component) {
            return;
        }
        tracing::error!(peer = %peer.record.peer, %component,
            "the peer cannot continue without a component that no other node could provide: asking them again");
        if is_missing {
            peer.replica.machine_missing(component);
        } else {
            peer.replica.component_missing(component);
        }
        self.fetch_component(incarnation, component, RETRY_AFTER);
    }

    /// Fetches a component for a peer in the background. An event reports the result.
    pub(super) fn fetch_component(&self, incarnation: Incarnation, component: Digest, after: Duration) {
        let Some(peer) = self.peers.get(&incarnation) else { return };
        let (coordinator, genesis) = (self.parts.coordinator.clone(), peer.genesis_with(component));
        let nodes = peer.member_nodes();
        task::spawn(async move {
            tokio::time::sleep(after).await;
            let event = match coordinator.fetch_component(&genesis, &nodes).await {
                true => UpgradeEvent::Ready { component },
                false => UpgradeEvent::NotFound { incarnation, component },
            };
            coordinator.notify_event_loop(event).await;
        });
    }

    /// Handles a received snapshot. Its message is held back until the snapshot's component is available.
    pub(super) fn receive_snapshot(&mut self, from: NodeAddr, frame: PeerFrame, handled: oneshot::Sender<()>) {
        self.quiescence.heard_from(&from);
        let position = frame.snapshot().expect("the transfer has checked that its message announces the snapshot");
        let incarnation = frame.message.envelope.to;
        let Some(peer) = self.peers.get(&incarnation) else { return };
        let (coordinator, genesis, snapshots) =
            (self.parts.coordinator.clone(), peer.record.genesis.clone(), self.parts.store.snapshots());
        let nodes: Vec<_> = std::iter::once(from.clone()).chain(peer.member_nodes()).collect();
        let (events, cluster) = (self.parts.events.clone(), frame.cluster);
        task::spawn(async move {
            let _handled = handled;
            let open = move || snapshots.open(incarnation, position).map(|reader| reader.header().backend);
            let Ok(Ok(component)) = task::spawn_blocking(open).await else {
                tracing::error!(peer = %incarnation, %position, "a received snapshot cannot be opened");
                return;
            };

            // No peer needs the component yet, so its file could be deleted while it is being loaded.
            let keep = |reply| CoordinatorEvent::Upgrade(UpgradeEvent::Keep { cluster, component, reply }.into());
            if events.ask(keep).await.is_err() {
                return;
            }

            let genesis = Genesis { component, ..genesis };
            if coordinator.fetch_component(&genesis, &nodes).await {
                coordinator.notify_event_loop(UpgradeEvent::SnapshotUsable { from, frame, component }).await;
            } else {
                tracing::error!(peer = %incarnation, %position, %component,
                    "a received snapshot is not used: no node could provide its component; the leader will send another");
            }
        });
    }

    /// Unloads the backends that no machine needs, and deletes the components that nothing needs any more.
    pub(super) fn tick_components(&mut self) {
        if !self.quiescence.ticks.is_multiple_of(SWEEP_TICKS) {
            return;
        }
        let mut runnable: BTreeSet<_> = self.creations.components().collect();
        for peer in self.peers.values_mut() {
            peer.release_components();
            runnable.extend(peer.runnable_components());
        }
        self.parts.registry.unload_backends_except(&runnable);

        let needed = self.needed_components();
        let now_ms = self.now().monotonic_ms;
        if self.kept_components.review(&needed, now_ms) {
            self.delete_unused_components();
        }
    }

    /// Runs synchronously, so that it cannot delete the component of a cluster that is prepared afterwards.
    pub(super) fn delete_unused_components(&mut self) {
        // A canary can outlast the reservation of its component. A later tick catches up.
        if self.parts.coordinator.has_canary() || self.slow_disks.log == Some(DiskTrouble::Hung) {
            return;
        }
        if let Some(peer) = self.peers.values().find(|peer| !peer.used_components.is_known()) {
            if self.kept_components.blocked() {
                tracing::warn!(peer = %peer.record.peer,
                    "unused components stay on the disk, because the unreadable snapshot of this peer might need any: \
                     replace or delete the peer, unless its leader repairs it");
            }
            return;
        }

        let needed = self.needed_components();
        match self.parts.registry.keep_only(&needed) {
            Ok(()) => self.kept_components.deleted(needed),
            Err(error) => {
                tracing::warn!(%error, "could not delete components that no peer runs: trying again later");
                let now_ms = self.now().monotonic_ms;
                self.kept_components.failed(needed, now_ms);
            }
        }
    }

    fn needed_components(&self) -> BTreeSet<Digest> {
        let mut needed = self.parts.store.snapshots().archived_components();
        needed.extend(self.peers.values().flat_map(HostedPeer::stored_components));
        needed.extend(self.creations.components());
        needed
    }
}

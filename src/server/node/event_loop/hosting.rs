//! Creates and removes the peers of this node.
//!
//! A new peer is first reserved (`reserve_peers`), then its files are created (`start_peers`), and once they are
//! durable it is hosted (`peer_created`). At startup, the node hosts all peers in its store directly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::machine::Genesis;
use crate::protocol::PeerFailure;
use crate::protocol::fleet::NodeState;
use crate::protocol::location::{Location, Presence};
use crate::raft::PersistentState;
use crate::replica::Replica;
use crate::server::node::event_loop::chains::unchecked_replay;
use crate::server::node::event_loop::state::creations::{CreatedPeer, NameUse, NewPeer, Restrictions, StartReply};
use crate::server::node::event_loop::state::{EventLoop, Parts};
use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::wire::{ClusterSpec, PeerRecord};
use crate::server::node::peer::peers::{Outdated, Peers};
use crate::server::node::peer::{HostedPeer, MachineGauges};
use crate::server::node::safety::replay::ServiceRecord;
use crate::server::node::timing::ELECTION_TICKS;
use crate::server::workers::host::MachineHost;
use crate::server::workers::job::MachineJob;
use crate::sys::clock::to_ms;
use crate::types::{Digest, Incarnation, LogPosition};
use crate::util::task;
use crate::wasm::generate_seed;

/// How long the first writes of a cluster wait for its seed.
const SEED_WAIT_TICKS: u32 = 5 * ELECTION_TICKS;

/// How long a deletion waits for a peer's snapshots to be removed.
const FILE_REMOVAL_WAIT: Duration = Duration::from_secs(2);

impl EventLoop {
    /// Hosts a peer whose files exist. `base_component` is the component that wrote its snapshot, or that its cluster
    /// was created with.
    pub(super) fn host_peer(
        &mut self,
        incarnation: Incarnation,
        record: PeerRecord,
        restored: PersistentState,
        base_component: Option<Digest>,
    ) {
        let snapshot = restored.snapshot.clone();
        // A copy of a running node's directory can have a record that is newer than its log.
        let is_of_log = |position: &LogPosition| restored.term_at(position.index) == Some(position.term);
        let service_record = self.parts.service_chains.record_of(incarnation).filter(|it| is_of_log(&it.position));
        let chain_record = self.parts.chains.record_of(incarnation).unwrap_or_default();
        let recorded = chain_record.chain.map(|(position, _)| position).filter(is_of_log);
        let unchecked_replay = unchecked_replay(&restored, service_record.as_ref());
        let mut replica = self.new_replica(incarnation, &record.genesis, restored, service_record);
        if let Some(position) = recorded {
            replica.recall_applied(position.index);
        }

        let witness = self.parts.witnesses.record_of(incarnation);
        let host = self.new_machine_host(incarnation, &record.genesis).with_record(chain_record).with_witness(witness);
        let mut peer = HostedPeer::new(record, replica, base_component, MachineGauges::of(&host));
        peer.unchecked_replay = unchecked_replay;
        self.parts.workers.add(incarnation, host);
        self.parts.workers.give(incarnation, MachineJob::Start(snapshot));
        self.look_for_members(incarnation, &mut peer);

        let outdated = self.peers.insert(incarnation, peer);
        self.defect_changed(incarnation, chain_record.defect);
        self.readiness.peer_hosted(incarnation);
        self.touched.insert(incarnation);
        self.review_standing(incarnation);
        self.publish(outdated);
    }

    fn new_replica(
        &self,
        incarnation: Incarnation,
        genesis: &Genesis,
        restored: PersistentState,
        service_record: Option<ServiceRecord>,
    ) -> Replica {
        // The seed differs for each peer and each run of the node, since read IDs must not repeat.
        let seed = self.parts.seed ^ incarnation.0;
        let tick_ms = to_ms(self.parts.tick);
        let mut replica = Replica::new(incarnation, self.parts.raft.clone(), genesis.settings, restored, tick_ms, seed)
            .with_feature_level(self.parts.feature_level)
            .with_seed(generate_seed());

        if let Some(ServiceRecord { position, chain, .. }) = service_record {
            replica.check_replay(position.index, chain);
        }
        replica.set_disk_troubles(self.disk_troubles());
        if self.parts.store_histories.is_outdated(incarnation) {
            replica.mark_rolled_back();
        }
        replica
    }

    fn new_machine_host(&self, incarnation: Incarnation, genesis: &Genesis) -> MachineHost {
        let Parts { registry, store, isolation, memory, .. } = &self.parts;
        let registry = Arc::clone(registry);
        MachineHost::new(incarnation, genesis.clone(), registry, store.clone(), *isolation)
            .with_memory(memory.clone())
            .with_election_timeout(self.parts.tick * ELECTION_TICKS)
    }

    /// Contacts the nodes of a peer's cluster. A peer that knows of none gives them time to contact it.
    fn look_for_members(&mut self, incarnation: Incarnation, peer: &mut HostedPeer) {
        self.parts.discovery.peer_hosted(peer.record.peer.name(), peer.cluster());
        if self.parts.store_histories.was_alone(incarnation) && peer.other_nodes(&self.parts.node).next().is_none() {
            // It might have been leader before the restart.
            peer.replica.doubt_configuration(self.leader_wait_ticks(), true);
        }
        // Followers would otherwise connect to each other only when their first election needs it.
        for node in peer.other_nodes(&self.parts.node) {
            self.parts.network.greet(node);
        }
    }

    /// Reserves the names of the peers to be created on this node. Returns the peers that cannot be created, and why.
    pub(super) fn reserve_peers(&mut self, spec: ClusterSpec) -> Vec<PeerFailure> {
        self.remove_superseded_peers(&spec);
        let now_ms = self.now().monotonic_ms;
        let fleet = self.parts.coordinator.fleet.as_ref();
        let restrictions = Restrictions {
            is_disk_full: self.full_disks.contains(&self.parts.node),
            is_disk_hung: self.hung_disk().is_some(),
            is_memory_full: self.parts.memory.is_full(),
            is_drained: fleet.is_some_and(|fleet| fleet.own_state() != NodeState::Active),
        };
        let name_use = |name: &str| name_use(&self.peers, name);

        if let Err(failures) = self.creations.reserve(spec, now_ms, restrictions, name_use) {
            return failures;
        }
        self.publish_catalog();
        Vec::new()
    }

    /// Creates the files of reserved peers, and replies once they are durable.
    pub(super) fn start_peers(&mut self, id: Incarnation, reply: StartReply) {
        for NewPeer { incarnation, record, bootstrap } in self.creations.start(id, reply) {
            self.peers.begin_creation(incarnation, record.peer.name());
            self.parts.store.create_peer(incarnation, record.encode(), bootstrap);
        }
    }

    /// Hosts a new peer whose files have become durable.
    pub(super) fn peer_created(&mut self, incarnation: Incarnation) {
        let Some(CreatedPeer { peer, is_new_cluster, replies }) = self.creations.files_created(incarnation) else {
            return;
        };
        let mut restored = PersistentState::default();
        restored.replay(&peer.bootstrap).expect("an empty log takes a first entry");
        let base_component = Some(peer.record.genesis.component);
        self.host_peer(incarnation, peer.record, restored, base_component);
        if is_new_cluster && let Some(peer) = self.peers.get_mut(&incarnation) {
            peer.replica.wait_for_seed(SEED_WAIT_TICKS);
        }

        for reply in replies {
            let _ = reply.send(Ok(()));
        }
    }

    /// Returns whether a new cluster has reached its feature level, or no longer exists.
    pub(super) fn reach_common_level(&mut self, incarnation: Incarnation) -> bool {
        let now = self.now_of(incarnation);
        let Some(peer) = self.running_peer(incarnation) else { return true };
        peer.replica.reach_common_level(now)
    }

    /// Deletes peers, whether they are reserved, being created, or hosted. Replies once no restart can bring them back.
    pub(super) fn discard_peers(&mut self, incarnations: &[Incarnation], reply: oneshot::Sender<()>) {
        let mut removed = BTreeSet::new();
        for (incarnation, record) in self.creations.discard(incarnations) {
            let outdated = self.peers.cancel_creation(incarnation, record.peer.name());
            self.publish(outdated);
            self.parts.store.remove_peer(incarnation);
            removed.insert(incarnation);
        }

        for incarnation in incarnations {
            let Some(peer) = self.peers.get(incarnation) else { continue };
            // Otherwise the cluster continues: this is a former member, or one that has failed to join.
            let mut voters = peer.replica.raft().configuration().voters.keys().peekable();
            let is_whole_cluster = voters.peek().is_some() && voters.all(|voter| incarnations.contains(voter));
            let departure = if is_whole_cluster || peer.is_leftover() {
                Location { presence: Presence::Deleted, ..peer.location() }
            } else {
                peer.location_after_removal()
            };
            self.remove_peer(*incarnation, departure);
            removed.insert(*incarnation);
        }
        self.delete_unused_components();
        // The catalog also lists reservations.
        self.publish_catalog();
        self.creations.await_removal(removed, reply);
    }

    /// Removes a hosted peer and its files, and remembers what has become of its cluster.
    pub(super) fn remove_peer(&mut self, incarnation: Incarnation, departure: Location) {
        let Some((peer, outdated)) = self.peers.remove(incarnation, Instant::now()) else { return };
        self.quiescence.wakes.set(incarnation, None);
        self.leader_balancer.peer_removed(incarnation);
        let name = peer.record.peer.name();
        if departure.presence == Presence::Left {
            // First, so that the HTTP listener never takes the cluster for deleted.
            self.admissions.add_elsewhere(name);
        }
        self.parts.workers.remove(incarnation);
        self.parts.store.remove_peer(incarnation);

        if self.parts.discovery.peer_removed(&departure, peer.has_caught_up()) {
            self.record_departure(departure);
        }
        self.publish(outdated);
        let error = self.absence_error(name);
        self.fail_clients(incarnation, &error);
    }

    /// Removes the snapshots of a peer whose log is gone.
    pub(super) fn remove_files(&self, incarnation: Incarnation) {
        let snapshots = self.parts.store.snapshots();
        let removal = task::spawn_blocking(move || snapshots.remove_or_warn(incarnation));
        let events = self.parts.events.clone();
        task::spawn(async move {
            // Without its log, no restart brings the peer back, so a disk that hangs need not hold up the reply.
            let _ = tokio::time::timeout(FILE_REMOVAL_WAIT, removal).await;
            let _ = events.send(LocalEvent::FilesRemoved(incarnation)).await;
        });
    }

    /// Whether a peer is hosted, being created, or reserved.
    pub(super) fn has_peer(&self, incarnation: Incarnation) -> bool {
        self.peers.contains(&incarnation) || self.creations.contains(incarnation)
    }

    /// Publishes what a transition of [`Peers`] has outdated.
    pub(super) fn publish(&mut self, Outdated { admission, catalog }: Outdated) {
        if let Some(name) = admission {
            self.republish_admission(&name);
        }
        if catalog {
            self.publish_catalog();
        }
    }
}

fn name_use(peers: &Peers, name: &str) -> NameUse {
    let Some(holder) = peers.holder_of(name) else {
        // A leftover that no record covers would claim its name again after a restart.
        let leftover = peers.leftovers().find(|peer| !peer.is_isolated() && peer.record.peer.name() == name);
        let limitation = leftover.and_then(HostedPeer::limitation);
        return NameUse { is_taken: leftover.is_some(), is_replaced: false, limitation };
    };

    // The holder is not hosted while its files are being created.
    let holder = peers.get(&holder);
    // A peer whose files were rolled back shares its name with its replacement.
    let is_replaced = holder.is_some_and(|peer| peer.replica.is_rolled_back());
    NameUse {
        is_taken: !is_replaced,
        is_replaced,
        limitation: holder.filter(|peer| peer.replica.raft().is_excluded()).and_then(HostedPeer::limitation),
    }
}

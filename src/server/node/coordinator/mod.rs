//! Creates, restores, changes, upgrades and deletes clusters. One node coordinates each operation: the node of the
//! first peer for a new cluster, and otherwise the leader's node.
//!
//! New peers are created in two phases, all or none. First the coordinator asks every node to *prepare*: to compile and
//! test-start the component, and to reserve the peers' names. If all nodes succeed, it asks them to *start* the peers.
//! Otherwise it asks all of them to *discard* what they have of the cluster, and reports every peer that failed. Peers
//! that are prepared but never started expire after six minutes. If a node fails between the two phases,
//! some peers of a new cluster might exist without the others.

pub(super) mod canary;
pub(super) mod components;
pub(super) mod create;
pub(super) mod delete;
pub(super) mod members;
mod names;
pub(super) mod restore;
mod survey;
mod trial;
pub(super) mod upgrade;

pub(in crate::server::node) use restore::RestoreOrder;

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::feature_level::FeatureLevel;
use crate::machine::Genesis;
use crate::protocol::{PeerFailure, RequestError};
use crate::server::deletions::Deletions;
use crate::server::fleet::Fleet;
use crate::server::memory::MemoryGauge;
use crate::server::node::messages::event::CoordinatorEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::wire::{BulkRequest, ClusterSpec, shorten_reason};
use crate::server::node::network::{NodeCallError, call};
use crate::server::workers::components::ComponentRegistry;
use crate::store::Snapshots;
use crate::transport::Endpoint;
use crate::types::{ClusterId, Digest, Incarnation, NodeAddr, PeerId};
use crate::wasm;

/// Maximum number of concurrent canaries on a node. Each holds a copy of its peer's state in memory.
const MAX_CANARIES: usize = 1;

/// Maximum number of concurrent trials of upgrades on a node. Each needs memory for its state. Further trials wait.
const MAX_TRIALS: usize = 1;

/// Maximum number of concurrent restores on a node. Each needs memory for its state. Further restores wait.
const MAX_RESTORATIONS: usize = 1;

/// Maximum number of concurrent searches for missing components. When many peers lack the same component, the first
/// searches fetch it and the rest find it locally.
const MAX_COMPONENT_SEARCHES: usize = 4;

/// Maximum number of lost peers whose replacements this node creates at a time. Each needs connections and a copy of its
/// component, and a node with an empty disk might need thousands.
const MAX_REPLACEMENTS: usize = 4;

/// Coordinates cluster operations, and takes part in those that other nodes coordinate. Cheap to clone.
#[derive(Clone)]
pub(in crate::server::node) struct Coordinator {
    pub(in crate::server::node) node: NodeAddr,
    pub(in crate::server::node) endpoint: Endpoint,
    /// Asks other nodes what any client may ask.
    pub(in crate::server::node) client: Client,
    pub(in crate::server::node) events: LoopHandle,
    registry: Arc<ComponentRegistry>,
    /// Only one component is compiled and test-started at a time.
    prepare_slot: Arc<Semaphore>,
    search_slots: Arc<Semaphore>,
    canary_slots: Arc<Semaphore>,
    trial_slots: Arc<Semaphore>,
    restore_slots: Arc<Semaphore>,
    pub(in crate::server::node) replacement_slots: Arc<Semaphore>,
    snapshots: Snapshots,
    memory: MemoryGauge,
    /// Disk space that restored snapshots and backups must leave free, in bytes.
    pub(in crate::server::node) min_free_bytes: u64,
    /// The highest level that this node's peers support.
    feature_level: FeatureLevel,
    /// `None` without `seed_nodes`.
    pub(in crate::server::node) fleet: Option<Fleet>,
    pub(in crate::server::node) deletions: Deletions,
    /// Whether new clusters take their names without the consent of silent nodes.
    skips_silent: bool,
}

impl Coordinator {
    pub(in crate::server::node) fn new(
        node: NodeAddr,
        endpoint: Endpoint,
        events: LoopHandle,
        registry: Arc<ComponentRegistry>,
        snapshots: Snapshots,
        min_free_bytes: u64,
        feature_level: FeatureLevel,
    ) -> Self {
        let slots = |count| Arc::new(Semaphore::new(count));
        Self {
            node,
            client: Client::on_endpoint(endpoint.clone()),
            endpoint,
            events,
            registry,
            prepare_slot: slots(1),
            search_slots: slots(MAX_COMPONENT_SEARCHES),
            canary_slots: slots(MAX_CANARIES),
            trial_slots: slots(MAX_TRIALS),
            restore_slots: slots(MAX_RESTORATIONS),
            replacement_slots: slots(MAX_REPLACEMENTS),
            snapshots,
            min_free_bytes,
            feature_level,
            memory: MemoryGauge::default(),
            fleet: None,
            deletions: Deletions::default(),
            skips_silent: false,
        }
    }

    /// Keeps restores within the node's memory limit.
    pub(in crate::server::node) fn with_memory(self, memory: MemoryGauge) -> Self {
        Self { memory, ..self }
    }

    pub(in crate::server::node) fn with_deletions(self, deletions: Deletions) -> Self {
        Self { deletions, ..self }
    }

    pub(in crate::server::node) fn in_fleet(self, fleet: Option<Fleet>) -> Self {
        Self { fleet, ..self }
    }

    pub(in crate::server::node) fn skipping_silent(&self) -> Self {
        Self { skips_silent: true, ..self.clone() }
    }

    /// Executes this node's part of an operation that this or another node coordinates.
    pub(in crate::server::node) async fn execute(
        &self,
        request: BulkRequest,
        body: Bytes,
    ) -> Result<(), NodeCallError> {
        match request {
            BulkRequest::Prepare(spec) => self.prepare(*spec, body).await,
            BulkRequest::Start(id) => {
                let started =
                    self.events.ask(|reply| CoordinatorEvent::StartPeers { id, reply }).await.map_err(stopping)?;
                started.map_err(NodeCallError::Refused)
            }
            BulkRequest::Discard(peers) => {
                self.events.ask(|reply| CoordinatorEvent::DiscardPeers { peers, reply }).await.map_err(stopping)
            }
            BulkRequest::Component(genesis) => self.receive_component(genesis, body).await,
            BulkRequest::WhereSnapshots | BulkRequest::WantComponent(_) => {
                Err(NodeCallError::Refused("the coordinator does not serve this request".to_owned()))
            }
        }
    }

    /// Creates joining peers on all their nodes, and returns those that could not be created. If there are any, the
    /// caller must discard the others.
    async fn create_peers(&self, spec: &ClusterSpec, component: Bytes) -> Vec<PeerFailure> {
        let Some(id) = spec.id() else { return Vec::new() };
        let failures = self.prepare_peers(spec, component).await;
        if !failures.is_empty() {
            return failures;
        }
        self.call_all_nodes(spec, &BulkRequest::Start(id), Bytes::new()).await
    }

    /// Has the nodes reserve and prepare their peers, and then claims any new name.
    async fn prepare_peers(&self, spec: &ClusterSpec, component: Bytes) -> Vec<PeerFailure> {
        let failures = self.call_all_nodes(spec, &BulkRequest::Prepare(Box::new(spec.clone())), component).await;
        if failures.is_empty() { self.claim_names(spec).await } else { failures }
    }

    /// Asks all nodes to discard these peers, and returns the peers whose node did not respond. On such a node,
    /// prepared peers eventually expire.
    async fn discard_peers(&self, spec: &ClusterSpec) -> Vec<PeerFailure> {
        self.call_all_nodes(spec, &BulkRequest::Discard(spec.incarnations()), Bytes::new()).await
    }

    /// Sends a request to the nodes of all these peers concurrently. Returns the failures in peer order.
    async fn call_all_nodes(&self, spec: &ClusterSpec, request: &BulkRequest, body: Bytes) -> Vec<PeerFailure> {
        let mut calls = JoinSet::new();
        for node in spec.nodes() {
            let (this, spec, request, body) = (self.clone(), spec.clone(), request.clone(), body.clone());
            calls.spawn(async move {
                let result = if node == this.node {
                    this.execute(request, body).await
                } else {
                    call(&this.endpoint, &node, &request, body).await
                };
                match result {
                    Ok(()) => Vec::new(),
                    Err(NodeCallError::Peers(failures)) => failures,
                    Err(error) => spec.failures_on(&node, &error.to_string()),
                }
            });
        }
        let mut failures: Vec<PeerFailure> = calls.join_all().await.into_iter().flatten().collect();
        failures.sort_by_key(|failure| spec.peers.iter().position(|(_, peer)| *peer == failure.peer));
        failures
    }

    async fn prepare(&self, spec: ClusterSpec, component: Bytes) -> Result<(), NodeCallError> {
        let (genesis, node) = (spec.genesis(), self.node.clone());
        self.check_names_are_free(&spec).await?;
        let to_reserve = spec.clone();
        let failures = self
            .events
            .ask(|reply| CoordinatorEvent::ReservePeers { spec: to_reserve.into(), reply })
            .await
            .map_err(stopping)?;
        if !failures.is_empty() {
            return Err(NodeCallError::Peers(failures));
        }
        let prepared = async {
            self.prepare_backend(genesis, component).await?;
            self.check_feature_level(&spec).await
        };
        if let Err(reason) = prepared.await {
            let peers = spec.incarnations();
            self.events.ask(|reply| CoordinatorEvent::DiscardPeers { peers, reply }).await.map_err(stopping)?;
            return Err(NodeCallError::Peers(spec.failures_on(&node, &reason)));
        }
        Ok(())
    }

    /// Checks that this node would not hold a new service cluster below the feature level that it needs. Peers may join
    /// an existing cluster regardless, since they cannot lower its level.
    async fn check_feature_level(&self, spec: &ClusterSpec) -> Result<(), String> {
        let own = self.feature_level;
        if own >= FeatureLevel::DESCRIPTIONS || !spec.is_new_cluster() {
            return Ok(());
        }
        let (needed, purpose) = match self.interface(spec.component).await? {
            Some(interface) if interface.rules.is_some() => (FeatureLevel::DESCRIPTIONS, "its description"),
            Some(_) if own < FeatureLevel::SERVICES => (FeatureLevel::SERVICES, "its timers and lifetimes"),
            _ => return Ok(()),
        };
        Err(format!(
            "a service needs feature level {needed} for {purpose}, and this node has the setting feature_level = {own}: \
             raise or remove that setting, and restart the node"
        ))
    }

    /// Compiles and test-starts a component, or returns why it cannot run here. This can take more than ten seconds for
    /// a component that embeds a language runtime, so it runs on its own thread and leaves the workers to running
    /// clusters.
    async fn prepare_backend(&self, genesis: Genesis, component: Bytes) -> Result<(), String> {
        let slot = Arc::clone(&self.prepare_slot).acquire_owned().await.expect("the semaphore is never closed");
        let (done, result) = oneshot::channel();
        let registry = Arc::clone(&self.registry);
        let prepare = move || {
            // The thread outlives a request that times out. A retry must wait for its result, and not compile again.
            let _slot = slot;
            let _ = done.send(registry.prepare(&genesis, &component).map(drop));
        };
        let thread = std::thread::Builder::new().name("zraft-prepare".to_owned());
        let spawned = thread.stack_size(wasm::GUEST_THREAD_STACK_BYTES).spawn(prepare);
        spawned.map_err(|error| format!("this node cannot start a thread to prepare the component: {error}"))?;
        let prepared =
            result.await.map_err(|_| "preparing the component panicked: this is a bug in zraft".to_owned())?;
        prepared.map_err(|error| error.to_string())
    }
}

/// What another node is told when this one's event loop has ended.
fn stopping(_: RequestError) -> NodeCallError {
    NodeCallError::Refused("the node is stopping".to_owned())
}

/// Checks that a component is the one that the client announced.
fn check_digest(component: &[u8], announced: Digest) -> Result<(), RequestError> {
    if Digest::of(component) == announced {
        return Ok(());
    }
    Err(RequestError::Invalid { reason: "the component's digest differs from the one announced".to_owned() })
}

/// Gives each new peer a random incarnation.
fn assign_incarnations(peers: Vec<PeerId>) -> Result<Vec<(Incarnation, PeerId)>, RequestError> {
    peers.into_iter().map(|peer| Ok((Incarnation(random_u64()?), peer))).collect()
}

fn random_cluster() -> Result<ClusterId, RequestError> {
    Ok(ClusterId(u128::from(random_u64()?) << 64 | u128::from(random_u64()?)))
}

fn random_u64() -> Result<u64, RequestError> {
    let unavailable = |error| RequestError::Invalid { reason: format!("this node cannot get random numbers: {error}") };
    getrandom::u64().map_err(unavailable)
}

fn failure(peer: &PeerId, error: &NodeCallError) -> PeerFailure {
    PeerFailure { peer: peer.clone(), reason: shorten_reason(&error.to_string()) }
}

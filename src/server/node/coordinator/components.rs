//! Distributes components to the nodes that need them.
//!
//! A node receives a component when a cluster is created or upgraded. If its log or a received snapshot needs a
//! component whose file is missing or damaged, it asks the other members. They reply with the same request that an
//! upgrade uses, so every incoming component is validated and test-started in one place.

use std::sync::Arc;

use bytes::Bytes;

use crate::interface::Interface;
use crate::machine::Genesis;
use crate::server::node::coordinator::Coordinator;
use crate::server::node::messages::event::{CoordinatorEvent, UpgradeEvent};
use crate::server::node::messages::wire::BulkRequest;
use crate::server::node::network::{NodeCallError, call};
use crate::settings::Budgets;
use crate::store::StoreError;
use crate::types::{Digest, NodeAddr};
use crate::util::task;

/// Budgets that are large enough to start any component that a cluster has accepted.
const LARGEST_BUDGETS: Budgets = Budgets {
    apply_fuel: Budgets::MAX_FUEL,
    query_fuel: Budgets::MAX_FUEL,
    chunk_fuel: Budgets::MAX_FUEL,
    memory_bytes: Budgets::MAX_MEMORY_BYTES,
};

impl Coordinator {
    /// Loads a component from disk, or else fetches it from one of the other nodes. Returns whether it is compiled and
    /// ready.
    pub(in crate::server::node) async fn fetch_component(&self, genesis: &Genesis, others: &[NodeAddr]) -> bool {
        if self.registry.is_loaded(genesis.component) {
            return true;
        }
        let _slot = self.search_slots.acquire().await.expect("the semaphore is never closed");
        if self.load_component(genesis).await {
            return true;
        }
        // The cluster has accepted the component, possibly under higher budgets than this peer knows about.
        let genesis = &genesis.running(genesis.component, LARGEST_BUDGETS);
        for node in others.iter().filter(|node| **node != self.node) {
            tracing::info!(%node, component = %genesis.component, "asking a node for a component that is missing here");
            match call(&self.endpoint, node, &BulkRequest::WantComponent(genesis.clone()), Bytes::new()).await {
                // Do not trust the reply alone: check that the component has arrived.
                Ok(()) if self.load_component(genesis).await => return true,
                Ok(()) => tracing::warn!(%node, component = %genesis.component,
                    "a node reported that it sent a component, but the component is not here"),
                Err(error) => tracing::warn!(%node, component = %genesis.component, %error, "did not get a component"),
            }
        }
        false
    }

    /// Returns the interface of a component that a local peer runs, or `None` for a backend.
    pub(in crate::server::node) async fn interface(&self, component: Digest) -> Result<Option<Arc<Interface>>, String> {
        let registry = Arc::clone(&self.registry);
        // This might have to read and compile the component.
        let read = task::spawn_blocking(move || registry.interface(component)).await;
        read.map_err(|_| "reading the component was aborted".to_owned())?.map_err(|error| error.to_string())
    }

    /// Returns a function that reads a stored component. That blocks on the disk.
    pub(in crate::server::node) fn component_reader(
        &self,
        component: Digest,
    ) -> impl FnOnce() -> Result<Bytes, StoreError> + use<> {
        let registry = Arc::clone(&self.registry);
        move || registry.bytes(component)
    }

    /// Receives a component that a cluster already runs or is about to be upgraded to.
    pub(super) async fn receive_component(&self, genesis: Genesis, bytes: Bytes) -> Result<(), NodeCallError> {
        let Genesis { cluster, component, .. } = genesis;
        let kept =
            self.events.ask(|reply| CoordinatorEvent::Upgrade(UpgradeEvent::Keep { cluster, component, reply }.into()));
        kept.await.map_err(super::stopping)?;
        self.prepare_backend(genesis, bytes).await.map_err(NodeCallError::Refused)?;
        self.notify_event_loop(UpgradeEvent::Ready { component }).await;
        Ok(())
    }

    /// Sends a component to the node that asked for it.
    pub(in crate::server::node) async fn provide_component(
        &self,
        genesis: Genesis,
        to: &NodeAddr,
    ) -> Result<(), NodeCallError> {
        let (registry, component) = (Arc::clone(&self.registry), genesis.component);
        let read = task::spawn_blocking(move || registry.bytes(component)).await;
        let bytes =
            read.map_err(|_| NodeCallError::Refused("reading the component's file was aborted".to_owned()))??;
        self.send_component(to, genesis, bytes).await
    }

    pub(super) async fn send_component(
        &self,
        to: &NodeAddr,
        genesis: Genesis,
        component: Bytes,
    ) -> Result<(), NodeCallError> {
        call(&self.endpoint, to, &BulkRequest::Component(genesis), component).await
    }

    /// Sends the event loop an event that needs no reply.
    pub(in crate::server::node) async fn notify_event_loop(&self, event: UpgradeEvent) {
        // The event is irrelevant once the event loop has ended.
        let _ = self.events.send(CoordinatorEvent::Upgrade(event.into())).await;
    }

    /// Loads a component from this node's files, and compiles it if the compiled form is missing.
    async fn load_component(&self, genesis: &Genesis) -> bool {
        let (registry, genesis) = (Arc::clone(&self.registry), genesis.clone());
        task::spawn_blocking(move || registry.load(&genesis, &Arc::default()).is_ok()).await.unwrap_or(false)
    }
}

//! Creates a cluster from a backup.
//!
//! This node restores the state and writes it as a snapshot ([`restoration`](crate::server::workers::restoration)). The
//! first peer starts from that snapshot. The others start empty, like joining peers, and receive the snapshot from the
//! first. Only the first peer knows the members, so no other peer can become leader before it has the state.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::access::AccessList;
use crate::feature_level::FeatureLevel;
use crate::machine::Budget;
use crate::protocol::RequestError;
use crate::protocol::hand_over::RestoreReport;
use crate::raft::Configuration;
use crate::server::memory::Purpose;
use crate::server::memory::policy::SMALL_BACKEND_BYTES;
use crate::server::node::coordinator::{Coordinator, assign_incarnations, random_cluster, random_u64};
use crate::server::node::messages::event::{ClientEvent, CoordinatorEvent};
use crate::server::node::messages::wire::{BulkRequest, ClusterSpec, Introduction};
use crate::server::workers::restoration::machine::advice_for;
use crate::server::workers::restoration::{Restoration, RestorationError, RestoredCluster, RestoredId};
use crate::settings::{Setting, Settings};
use crate::types::{Digest, PeerId};
use crate::util::task;
use crate::wasm;

/// A cluster to create from a backup.
pub(in crate::server::node) struct RestoreOrder {
    /// The first is on this node.
    pub(in crate::server::node) peers: Vec<PeerId>,
    /// They override the backup's settings.
    pub(in crate::server::node) changes: Vec<Setting>,
    /// Whether a backend keeps its instance, even though that might repeat the original's random numbers.
    pub(in crate::server::node) keeps_instance: bool,
}

impl Coordinator {
    /// Creates a cluster from a backup that is being uploaded.
    pub(in crate::server::node) async fn restore(
        &self,
        RestoreOrder { peers, changes, keeps_instance }: RestoreOrder,
        upload: mpsc::Receiver<Bytes>,
    ) -> Result<RestoreReport, RequestError> {
        self.check_new_peers(&peers)?;
        if !changes.is_empty() && self.feature_level < FeatureLevel::SETTINGS {
            let reason = "other settings need feature level 6: raise or remove this node's setting feature_level";
            return Err(RequestError::Invalid { reason: reason.to_owned() });
        }
        let _slot = self.restore_slots.acquire().await.expect("the semaphore is never closed");
        // The fields that come from the backup are filled in later, and so is the final ID.
        let spec = ClusterSpec {
            cluster: random_cluster()?,
            peers: assign_incarnations(peers)?,
            component: Digest::default(),
            config: Bytes::new(),
            settings: Settings::default(),
            access: AccessList::default(),
            time_ms: self.events.ask(|reply| ClientEvent::Time { reply }).await?,
            introduction: None,
            base: None,
        };
        // Discarding an empty list changes nothing, but shows that each node responds before the long upload starts.
        let mut failures = self.call_all_nodes(&spec, &BulkRequest::Discard(Vec::new()), Bytes::new()).await;
        if failures.is_empty() {
            failures = self.claim_names(&spec).await;
        }
        if !failures.is_empty() {
            return Err(RequestError::NotCreated { failures });
        }
        let created = self.create_from(&spec, changes, keeps_instance, upload).await;
        // Deletes the components that only the backup's log needed.
        let _ = self.events.ask(|reply| CoordinatorEvent::DiscardPeers { peers: Vec::new(), reply }).await;
        created
    }

    async fn create_from(
        &self,
        spec: &ClusterSpec,
        changes: Vec<Setting>,
        keeps_instance: bool,
        upload: mpsc::Receiver<Bytes>,
    ) -> Result<RestoreReport, RequestError> {
        let restored = match self.restore_state(spec, changes, keeps_instance, upload).await {
            Ok(restored) => restored,
            Err(reason) => {
                self.remove_snapshot(spec).await;
                return Err(RequestError::Invalid { reason });
            }
        };
        let RestoredCluster { meta, genesis, component, hand_over, memory_bytes: _ } = restored;
        let position = meta.position;
        let spec = ClusterSpec {
            cluster: genesis.cluster,
            component: genesis.component,
            config: genesis.config,
            settings: genesis.settings,
            introduction: Some(Introduction { term: position.term, peers: spec.peers.iter().cloned().collect() }),
            base: Some(meta),
            ..spec.clone()
        };
        let failures = self.prepare_peers(&spec, component).await;
        if !failures.is_empty() {
            self.discard_peers(&spec).await;
            self.remove_snapshot(&spec).await;
            return Err(RequestError::NotCreated { failures });
        }
        // From here on the first peer's log might need the snapshot, so it is only removed together with that peer.
        self.start_cluster(&spec).await?;
        tracing::info!(cluster = %spec.cluster, component = %spec.component, %position, "created a cluster from a backup");
        Ok(RestoreReport { cluster: spec.cluster, hand_over })
    }

    /// Restores the state on a dedicated thread, since restoring runs components and blocks on the upload.
    async fn restore_state(
        &self,
        spec: &ClusterSpec,
        changes: Vec<Setting>,
        keeps_instance: bool,
        mut upload: mpsc::Receiver<Bytes>,
    ) -> Result<RestoredCluster, String> {
        let restoration = Restoration {
            registry: Arc::clone(&self.registry),
            snapshots: self.snapshots.clone(),
            min_free_bytes: self.min_free_bytes,
            cluster: RestoredId::Derived { nonce: random_u64().map_err(|error| error.to_string())? },
            first: spec.id().ok_or("a cluster needs at least one peer")?,
            configuration: Configuration::of(spec.peers.iter().cloned().collect()),
            changes,
            now_ms: spec.time_ms,
            budget: Budget::Unlimited,
        };
        let (done, result) = oneshot::channel();
        let memory = self.memory.clone();
        let restore = move || {
            let mut restored = memory.bounded(|| restoration.run(|| upload.blocking_recv()));
            if let Ok(Ok(restored)) = &mut restored
                && !keeps_instance
            {
                restoration.shed_old_seed(restored, &memory);
            }
            let _ = done.send(restored);
        };
        let thread = std::thread::Builder::new().name("zraft-restore".to_owned());
        let spawned = thread.stack_size(wasm::GUEST_THREAD_STACK_BYTES).spawn(restore);
        spawned.map_err(|error| format!("this node cannot start a thread to restore the state: {error}"))?;
        let restored = result.await.map_err(|_| "restoring the state panicked: this is a bug in zraft".to_owned())?;
        let restored = restored.map_err(|shortage| shortage.to_string())?.map_err(|error| with_advice(&error))?;

        // Without room for a second instance, the new cluster would answer no queries.
        if restored.memory_bytes > SMALL_BACKEND_BYTES {
            self.memory
                .room_for(Purpose::Admission, 2 * restored.memory_bytes)
                .map_err(|shortage| shortage.to_string())?;
        }
        Ok(restored)
    }

    /// Removes the snapshot of a first peer that was never started.
    async fn remove_snapshot(&self, spec: &ClusterSpec) {
        let (snapshots, Some(first)) = (self.snapshots.clone(), spec.id()) else { return };
        let removed = task::spawn_blocking(move || snapshots.remove(first)).await;
        if !matches!(removed, Ok(Ok(()))) {
            tracing::warn!(peer = %first, "cannot remove the snapshot of a cluster that was not created; the next start will");
        }
    }
}

fn with_advice(error: &RestorationError) -> String {
    match error {
        RestorationError::Start(cause) | RestorationError::Unloadable(cause)
            if let Some(advice) = advice_for(cause) =>
        {
            format!("{error}; {advice}")
        }
        RestorationError::Diverged(_) => {
            format!("{error}; `zraft create --at latest --ignore-chain` continues regardless")
        }
        _ => error.to_string(),
    }
}

//! Continues a recovered cluster above the indexes that its lost peers can have issued.
//!
//! A log has no gaps, so the peer needs a snapshot at the higher index. It gets one by restoring a backup of its own files.

use std::sync::{Arc, mpsc};
use std::thread;

use crate::machine::Budget;
use crate::protocol::HandOver;
use crate::server::memory::MemoryGauge;
use crate::server::node::error::NodeError;
use crate::server::node::messages::wire::PeerRecord;
use crate::server::node::offline::backup::backup_header;
use crate::server::node::offline::records::RecordedChain;
use crate::server::node::offline::{Recovery, StoppedNode};
use crate::server::workers::components::ComponentRegistry;
use crate::server::workers::restoration::{Restoration, RestorationError, RestoredCluster, RestoredId};
use crate::store::{
    BackupHeader, BackupSource, BackupWriteError, COMPILED_FOLDER, OfflineStore, SnapshotReader, StoreError, StoredPeer,
};
use crate::sys::clock::wall_clock_ms;
use crate::types::PeerId;
use crate::wasm::{CompileLimits, Compiler, GUEST_THREAD_STACK_BYTES, Wasm};

/// How many chunks of the backup can wait to be restored.
const CHUNKS_AHEAD: usize = 4;

/// Why no peer was recovered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The node's files or the system have failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The state of a peer cannot be rebuilt. [`StoppedNode::recover`] does not need to do that.
    #[error("the state of {peer} cannot be rebuilt: {reason}")]
    State {
        /// The peer.
        peer: PeerId,
        /// The cause.
        reason: String,
    },
    /// The replay of a peer's log contradicts the hash chain that the node has recorded.
    #[error("for {peer}, {reason}")]
    Contradiction {
        /// The peer.
        peer: PeerId,
        /// The entry, the engines and a remedy.
        reason: String,
    },
}

impl From<StoreError> for RecoveryError {
    fn from(error: StoreError) -> Self {
        Self::Node(error.into())
    }
}

impl StoppedNode {
    /// Makes these peers the only members of their clusters, with indexes and IDs above all that the lost peers can have
    /// issued. This runs their components, and needs room for a copy of each state. Each cluster gets a new seed, so a
    /// backend that has drawn random numbers is handed over.
    ///
    /// # Errors
    /// [`RecoveryError`]. All peers are then unchanged.
    pub fn recover_with_new_indexes(self, recoveries: &[Recovery], compiler: Compiler) -> Result<(), RecoveryError> {
        self.begin_timelines(recoveries, compiler, false).map(drop)
    }

    /// Like [`recover_with_new_indexes`](Self::recover_with_new_indexes), and returns what has become of each instance.
    pub(crate) fn begin_timelines(
        self,
        recoveries: &[Recovery],
        compiler: Compiler,
        keeps_instances: bool,
    ) -> Result<Vec<(PeerId, HandOver)>, RecoveryError> {
        let mut hand_overs = Vec::new();
        let recovered = self.new_peers(recoveries)?;
        let wasm = Wasm::new(&self.store.log_dir().join(COMPILED_FOLDER), compiler, CompileLimits::default());
        let registry = Arc::new(ComponentRegistry::new(wasm.map_err(NodeError::from)?, self.store.components()?));

        self.store.recover_with(&recovered, |store, snapshots, recovery| {
            let former = self.peers.iter().find(|(stored, _)| stored.incarnation == recovery.former);
            let (stored, record) = former.ok_or(StoreError::UnknownPeer(recovery.former))?;
            let restoration = Restoration {
                registry: Arc::clone(&registry),
                snapshots: snapshots.clone(),
                min_free_bytes: 0,
                cluster: RestoredId::Given(recovery.cluster),
                first: recovery.new,
                configuration: stored.restored.configuration_at(stored.restored.last).cloned().unwrap_or_default(),
                changes: Vec::new(),
                now_ms: wall_clock_ms(),
                // No leader might have run the last entries yet, so one of them could loop forever.
                budget: Budget::Relaxed,
            };
            let restored = rebuild(store, stored, record, self.chains.of(stored), &restoration, keeps_instances)?;
            hand_overs.push((record.peer.clone(), restored.hand_over));
            Ok::<_, RecoveryError>(Some(restored.meta))
        })?;
        Ok(hand_overs)
    }
}

/// Writes the new peer's snapshot, with the state after the former one's last entry.
fn rebuild(
    store: &OfflineStore,
    stored: &StoredPeer,
    record: &PeerRecord,
    recorded: Option<RecordedChain>,
    restoration: &Restoration,
    keeps_instance: bool,
) -> Result<RestoredCluster, RecoveryError> {
    let failed = |reason: String| RecoveryError::State { peer: record.peer.clone(), reason };
    let state = &stored.restored;
    let snapshot = store.snapshot_of(stored).map_err(|error| failed(error.to_string()))?;
    let of_snapshot = snapshot.as_ref().map(SnapshotReader::header);
    let header = backup_header(record, state, of_snapshot, recorded, state.last_position()).map_err(failed)?;
    let header = BackupHeader { made_ms: state.last_time_ms, ..header };
    let source = BackupSource { header, incarnation: stored.incarnation, snapshot, log: store };

    thread::scope(|scope| {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_AHEAD);
        let thread = thread::Builder::new().name("zraft-restore".to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
        let restoring = thread.spawn_scoped(scope, move || {
            let mut restored = restoration.run(|| chunks.recv().ok())?;
            if keeps_instance {
                restored.hand_over = HandOver::Needless;
            }
            restoration.shed_old_seed(&mut restored, &MemoryGauge::default());
            Ok(restored)
        });
        let restoring = restoring.map_err(|error| failed(format!("the system refused a thread: {error}")))?;
        let sent = source.write(&mut |chunk| sender.send(chunk).map_err(|error| error.to_string()));
        drop(sender);

        match (sent, restoring.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))) {
            (Err(error), _) if !matches!(error, BackupWriteError::Sink(_)) => Err(failed(error.to_string())),
            (_, Err(RestorationError::Diverged(contradiction))) => {
                Err(RecoveryError::Contradiction { peer: record.peer.clone(), reason: contradiction.to_string() })
            }
            (_, Err(RestorationError::Apply { from, to, fault })) => {
                Err(failed(format!("at entries {from} to {to}, {fault}")))
            }
            (_, restored) => restored.map_err(|error| failed(error.to_string())),
        }
    })
}

//! Writes a backup from the files of a running peer, for a client or for the cluster's archive.

mod space;

use std::sync::Arc;

use bytes::Bytes;

use crate::server::node::messages::plan::BackupPlan;
use crate::server::workers::backup::BackupState;
use crate::server::workers::restoration::contradiction::THIS_ENGINE;
use crate::store::{BackupHeader, BackupSource, BackupWriteError, HeldLog, ReplayNotes, SnapshotReader, Store};
use crate::sys::clock::wall_clock_ms;
use crate::types::{Incarnation, Index};

/// A backup that has pinned the peer's snapshot and log.
pub(super) struct PeerBackup {
    pub(super) header: BackupHeader,
    incarnation: Incarnation,
    snapshot: Option<SnapshotReader>,
    store: Store,
    log: Arc<HeldLog>,
    component_hold: Arc<()>,
}

impl PeerBackup {
    pub(super) fn new(plan: BackupPlan, state: BackupState) -> Self {
        let BackupPlan { incarnation, peer, members, genesis, store, log_hold, component_hold, .. } = plan;
        let BackupState { snapshot, position, chain, component, session_count, rulings, .. } = state;
        let first = snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.header().meta.position.index).next();
        let header = BackupHeader {
            peer: Some(peer),
            made_ms: wall_clock_ms(),
            members,
            genesis,
            component,
            position,
            chain: Some(chain),
            sessions: Some(session_count as u64),
            notes: ReplayNotes { engine: Some(THIS_ENGINE.clone()), ..ReplayNotes::of(rulings) },
            size_hint_bytes: snapshot.as_ref().map_or(0, SnapshotReader::left_bytes),
        };
        let log = Arc::new(HeldLog::new(store.clone(), incarnation, (first, position.index), log_hold));
        Self { header, incarnation, snapshot, store, log, component_hold }
    }

    /// Monitors the disk space that the backup pins. Returns the reason when it must be aborted.
    pub(super) fn watch_space(&self, min_free_bytes: u64) -> impl Future<Output = String> + use<> {
        space::watch(self.store.clone(), Arc::clone(&self.log), min_free_bytes)
    }

    /// Writes the backup to `sink`. Blocks on the disk.
    pub(super) fn write(self, sink: &mut dyn FnMut(Bytes) -> Result<(), String>) -> Result<(), BackupWriteError> {
        let Self { header, incarnation, snapshot, log, store, component_hold } = self;
        let written = BackupSource { header, incarnation, snapshot, log: &*log }.write(sink);
        drop(component_hold);
        if matches!(written, Err(BackupWriteError::Store(_))) {
            store.snapshots().suspect(incarnation);
        }
        written
    }
}

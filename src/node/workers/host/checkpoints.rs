//! Machines of services: most of their state is in a database, and what has changed since its last commit in memory.
//!
//! The replica asks for a snapshot when the log has grown, and the changes are then committed on another thread. A small log
//! may change much, so the host asks for a snapshot itself once there are many changes. If they come faster than they can
//! be committed, or commits fail, the replica holds further entries back.

use std::sync::Arc;

use crate::machine::{Machine, Runner};
use crate::node::service_state::{checkpoint_header, drop_elsewhere, state_of};
use crate::node::workers::backend::snapshot::FrozenState;
use crate::node::workers::host::MachineHost;
use crate::node::workers::job::MachineEvent;
use crate::raft::SnapshotMeta;
use crate::service::{Base, State};
use crate::store::Checkpoint;

/// With so many bytes of changes a snapshot is due, however small the log is.
pub(in crate::node) const MAX_CHANGES_BYTES: u64 = 64 << 20;
/// If the changes take so much memory, with those that are being committed, entries wait for a commit. That also
/// bounds the size of a commit, and so how long they wait.
const MAX_MEMORY_BYTES: u64 = 144 << 20;

/// What a host knows of the commits of its service.
pub(super) struct Commits {
    /// Whether the replica knows that its snapshots are commits.
    is_reported: bool,
    is_committing: bool,
    /// Whether a snapshot was asked for since the last commit began.
    has_asked: bool,
    /// Whether the replica was told to hold entries back.
    is_full: bool,
    /// [`MAX_CHANGES_BYTES`] and [`MAX_MEMORY_BYTES`].
    pub(super) limits_bytes: (u64, u64),
}

impl Default for Commits {
    fn default() -> Self {
        Self {
            is_reported: false,
            is_committing: false,
            has_asked: false,
            is_full: false,
            limits_bytes: (MAX_CHANGES_BYTES, MAX_MEMORY_BYTES),
        }
    }
}

impl MachineHost {
    /// Sets aside the changes of a service's state. None if the machine runs no service.
    pub(super) fn freeze(&mut self, meta: &SnapshotMeta) -> Option<FrozenState> {
        let before = self.source.checkpoint.clone()?;
        let machine = self.runner.as_mut().and_then(Runner::machine_mut)?;
        let (header, request_ids) = checkpoint_header(machine, meta.clone(), before.request_ids_stored_at());
        let state = state_of(machine)?;
        state.freeze();
        (self.commits.is_committing, self.commits.has_asked) = (true, false);
        Some(FrozenState { header, state: state.clone(), request_ids, before })
    }

    /// The changes are in the database, and are read from there. A machine that was rebuilt meanwhile still reads the old
    /// checkpoint, so it is rebuilt once more.
    pub(super) fn committed(&mut self, checkpoint: Arc<Checkpoint>, frozen: State) {
        if self.service_state().is_some_and(|state| !state.committed(Arc::clone(&checkpoint) as Arc<dyn Base>)) {
            self.runner.iter_mut().for_each(Runner::unload);
        }
        self.source.checkpoint = Some(checkpoint);
        drop_elsewhere(frozen);
    }

    /// The changes could not be committed, and stay in memory.
    pub(super) fn not_committed(&mut self) {
        if let Some(state) = self.service_state() {
            state.thaw();
        }
    }

    pub(super) fn end_commit(&mut self) {
        self.commits.is_committing = false;
    }

    /// Lets go of the database of an unloaded machine, so that its cache takes no memory.
    pub(super) fn close_database(&mut self) {
        if !self.commits.is_committing {
            self.source.checkpoint = None;
        }
    }

    /// What the replica must know of a service before it gives out further entries.
    pub(super) fn report_changes(&mut self) -> Vec<MachineEvent> {
        let mut events = Vec::new();
        if self.source.checkpoint.is_some() && !std::mem::replace(&mut self.commits.is_reported, true) {
            events.push(MachineEvent::RunsService);
        }
        let sizes = self.service_state().map(|state| (state.written_bytes(), state.memory_bytes()));
        let (written_bytes, memory_bytes) = sizes.unwrap_or_default();
        let Commits { is_committing, has_asked, is_full, limits_bytes: (due_bytes, max_bytes), .. } = &mut self.commits;
        if !*has_asked && !*is_committing && written_bytes.max(memory_bytes) > *due_bytes {
            *has_asked = true;
            events.push(MachineEvent::SnapshotWanted);
        }
        if std::mem::replace(is_full, memory_bytes > *max_bytes) != *is_full {
            events.push(MachineEvent::ChangesFull(*is_full));
        }
        events
    }

    fn service_state(&mut self) -> Option<&mut State> {
        self.runner.as_mut().and_then(Runner::machine_mut).and_then(|machine: &mut Machine| state_of(machine))
    }
}

//! Machines of services: most of their state is in a database, and what has changed since its last commit in memory.
//!
//! The replica asks for a snapshot when the log has grown, and the changes are then committed on another thread. A small log
//! may change much, so the host asks for a snapshot itself once there are many changes. If they come faster than they can
//! be committed, commands wait.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::machine::{Machine, Runner};
use crate::node::service_state::{drop_elsewhere, state_of};
use crate::node::workers::job::{MachineEvent, MachineJob};
use crate::node::workers::machine::MachineHost;
use crate::node::workers::rebuild::snapshot_header;
use crate::node::workers::snapshot::FrozenState;
use crate::raft::SnapshotMeta;
use crate::replica::Job;
use crate::service::{Base, State};
use crate::store::Checkpoint;

/// With so many bytes of changes in memory a snapshot is due, however small the log is.
pub(in crate::node) const MAX_CHANGES_BYTES: u64 = 64 << 20;

/// With so many bytes of changes besides those that are being committed, commands wait for the commit.
const MAX_WAITING_CHANGES_BYTES: u64 = 256 << 20;

/// What a host knows of the commits of its service.
pub(super) struct Commits {
    /// Whether the replica knows that its snapshots are commits.
    is_reported: bool,
    is_committing: bool,
    /// Whether a snapshot was asked for since the last commit began.
    has_asked: bool,
    /// Jobs that wait for the end of the commit. A replica limits its outstanding jobs, and so their number.
    waiting: VecDeque<MachineJob>,
    /// [`MAX_CHANGES_BYTES`] and [`MAX_WAITING_CHANGES_BYTES`].
    pub(super) limits_bytes: (u64, u64),
}

impl Default for Commits {
    fn default() -> Self {
        Self {
            is_reported: false,
            is_committing: false,
            has_asked: false,
            waiting: VecDeque::new(),
            limits_bytes: (MAX_CHANGES_BYTES, MAX_WAITING_CHANGES_BYTES),
        }
    }
}

impl MachineHost {
    /// Sets aside the changes of a service's state. None if the machine runs no service.
    pub(super) fn freeze(&mut self, meta: &SnapshotMeta) -> Option<FrozenState> {
        let before = self.source.checkpoint.clone()?;
        let machine = self.runner.as_mut().and_then(Runner::machine_mut)?;
        let header = snapshot_header(machine, meta);
        let state = state_of(machine)?;
        state.freeze();
        (self.commits.is_committing, self.commits.has_asked) = (true, false);
        Some(FrozenState { header, state: state.clone(), before })
    }

    /// The changes are in the database, and are read from there. A machine that was rebuilt meanwhile still
    /// reads the old checkpoint, so it is rebuilt once more.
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

    /// Whether a job must wait for the end of a commit.
    pub(super) fn must_wait(&mut self, job: &MachineJob) -> bool {
        if !self.commits.is_committing || matches!(job, MachineJob::SnapshotDone(_)) {
            return false;
        }
        let is_apply = matches!(job, MachineJob::Replica(Job::Apply(_)));
        !self.commits.waiting.is_empty() || is_apply && self.changes_bytes() > self.commits.limits_bytes.1
    }

    pub(super) fn wait_for_commit(&mut self, job: MachineJob) {
        self.commits.waiting.push_back(job);
    }

    /// Does the jobs that have waited, if the commit has ended.
    pub(super) fn run_waiting_for_commit(&mut self) -> Vec<MachineEvent> {
        if self.commits.is_committing {
            return Vec::new();
        }
        let jobs = std::mem::take(&mut self.commits.waiting);
        jobs.into_iter().flat_map(|job| self.run(job)).collect()
    }

    /// Tells the replica what it must know of a service.
    pub(super) fn report_changes(&mut self) -> Vec<MachineEvent> {
        let mut events = Vec::new();
        if self.source.checkpoint.is_none() {
            return events;
        }
        if !std::mem::replace(&mut self.commits.is_reported, true) {
            events.push(MachineEvent::RunsService);
        }
        let has_asked = self.commits.has_asked || self.commits.is_committing;
        if !has_asked && self.changes_bytes() > self.commits.limits_bytes.0 {
            self.commits.has_asked = true;
            events.push(MachineEvent::SnapshotWanted);
        }
        events
    }

    fn changes_bytes(&mut self) -> u64 {
        self.service_state().map_or(0, |state| state.written_bytes())
    }

    fn service_state(&mut self) -> Option<&mut State> {
        self.runner.as_mut().and_then(Runner::machine_mut).and_then(|machine: &mut Machine| state_of(machine))
    }
}

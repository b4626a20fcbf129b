//! Decides when a service's changes are committed to its database, and switches to the new checkpoint afterwards.
//!
//! The replica asks for a snapshot when the log has grown. A short log can change a lot, so the host also asks for one
//! when many changes have accumulated, when a restart would take long to replay the entries, and after an upgrade. If
//! changes arrive faster than they are committed, or commits fail, the replica holds further entries back.
//!
//! Both thresholds fall to the service's share if all services together have changed too much (`memory::shares`).

use std::sync::Arc;
use std::time::Duration;

use crate::machine::{Applied, Machine, Outcome};
use crate::raft::SnapshotMeta;
use crate::server::memory::shares::filled_cache_bytes;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::server::workers::service::commit::{CommitError, CommitResult, CommitTask, Committed};
use crate::server::workers::service_state::{checkpoint_header, drop_elsewhere};
use crate::server::workers::task::SnapshotTask;
use crate::service::Base;

/// A checkpoint is due after this many bytes of changes, however short the log is.
pub(crate) const MAX_CHANGES_BYTES: u64 = 64 << 20;

/// A checkpoint is due once entries have taken this much CPU time, even if they have changed nothing. Unit tests must
/// not depend on their speed.
const MAX_REPLAY_TIME: Duration = if cfg!(test) { Duration::MAX } else { Duration::from_secs(1) };

/// Entries wait for a commit once the changes, including those being committed, take this much memory. This also bounds
/// the size of a commit, and therefore the wait.
const MAX_MEMORY_BYTES: u64 = 144 << 20;

/// Entries also wait once the changes take this many times the service's share: one is committed, and one is added.
const MAX_SHARES: u64 = 2;

/// A page cache is resized once it is this many times too large or too small.
const RESIZE_FACTOR: u64 = 2;

/// The progress of a service's checkpoints.
pub(in crate::server::workers) struct Checkpoints {
    is_committing: bool,
    /// Whether the host has asked for a snapshot since the last commit began.
    has_asked: bool,
    /// Whether the replica was told to hold entries back.
    is_full: bool,
    /// The CPU time of the entries since the last commit began.
    replay_time: Duration,
    /// Whether one of those entries is an upgrade. Even a refused one keeps a build on the disk until a checkpoint.
    has_upgrade: bool,
    /// The size for which the cache was reopened since the last commit. That has no effect while a backup or a query
    /// keeps the database open, and is not repeated before the next commit.
    resized_to_bytes: Option<u64>,
    /// [`MAX_REPLAY_TIME`], except in tests.
    pub(in crate::server::workers) due_time: Duration,
    /// [`MAX_CHANGES_BYTES`], except in tests.
    pub(in crate::server::workers) due_bytes: u64,
    /// [`MAX_MEMORY_BYTES`], except in tests.
    pub(in crate::server::workers) max_bytes: u64,
}

impl Default for Checkpoints {
    fn default() -> Self {
        Self {
            is_committing: false,
            has_asked: false,
            is_full: false,
            replay_time: Duration::ZERO,
            has_upgrade: false,
            resized_to_bytes: None,
            due_time: MAX_REPLAY_TIME,
            due_bytes: MAX_CHANGES_BYTES,
            max_bytes: MAX_MEMORY_BYTES,
        }
    }
}

impl Checkpoints {
    /// Records entries that have taken this much CPU time.
    pub(super) fn applied(&mut self, applied: &[Applied], took: Duration) {
        self.replay_time += took;
        self.has_upgrade |=
            applied.iter().any(|it| matches!(it.outcome, Outcome::Upgraded { .. } | Outcome::NotUpgraded(_)));
    }

    /// Freezes the changes so far, and hands them to another thread to commit.
    pub(in crate::server::workers) fn begin_commit(&mut self, common: &mut Common, meta: SnapshotMeta) {
        let Some(task) = freeze(common, meta) else { return common.events.push(MachineEvent::SnapshotDeclined) };
        self.is_committing = true;
        self.has_asked = false;
        self.replay_time = Duration::ZERO;
        self.has_upgrade = false;
        common.tasks.snapshot = Some(SnapshotTask::Commit(Box::new(task)));
    }

    pub(in crate::server::workers) fn commit_ended(&mut self) {
        self.is_committing = false;
        self.resized_to_bytes = None;
    }

    /// Unloads the machine if its page cache is far from its share, because redb sizes a cache only when it opens the
    /// database. The next job loads the machine again.
    pub(in crate::server::workers) fn resize_cache(&mut self, common: &mut Common) {
        let service = common.machine().and_then(Machine::service);
        let (Some(service), Some(checkpoint)) = (service, &common.source.checkpoint) else { return };
        if self.is_committing || common.source.snapshot.is_none() {
            return;
        }

        let state_bytes = service.usage().bytes;
        let wanted_bytes = common.source.store.snapshots().state_cache_bytes();
        let present_bytes = self.resized_to_bytes.unwrap_or(checkpoint.cache_bytes());
        let [wanted, present] = [wanted_bytes, present_bytes].map(|bytes| filled_cache_bytes(bytes, state_bytes));
        if wanted.max(present) > RESIZE_FACTOR * wanted.min(present) {
            self.resized_to_bytes = Some(wanted_bytes);
            common.unload();
            self.close_database(common);
        }
    }

    /// Closes the database of an unloaded machine, which frees its cache.
    pub(in crate::server::workers) fn close_database(&self, common: &mut Common) {
        if !self.is_committing {
            common.source.checkpoint = None;
        }
    }

    /// Asks the replica for a snapshot, or to hold entries back, as the changes and their cost require.
    pub(super) fn report(&mut self, common: &Common, events: &mut Vec<MachineEvent>) {
        let state = common.machine().and_then(Machine::service).map(|service| service.state());
        let (written_bytes, memory_bytes) = state.map_or((0, 0), |state| (state.written_bytes(), state.memory_bytes()));
        let share_bytes = common.source.memory.changes_share_bytes().unwrap_or(u64::MAX);
        let has_many_changes = written_bytes.max(memory_bytes) > self.due_bytes || memory_bytes > share_bytes;
        let is_due = has_many_changes || self.replay_time > self.due_time || self.has_upgrade;
        if is_due && !self.has_asked && !self.is_committing {
            self.has_asked = true;
            events.push(MachineEvent::SnapshotWanted);
        }
        let is_full = memory_bytes > self.max_bytes.min(share_bytes.saturating_mul(MAX_SHARES));
        if std::mem::replace(&mut self.is_full, is_full) != is_full {
            events.push(MachineEvent::ChangesFull(is_full));
        }
    }
}

/// `None` if the machine is not at the entry of the snapshot.
fn freeze(common: &mut Common, meta: SnapshotMeta) -> Option<CommitTask> {
    let (before, source, restore_count) =
        (common.source.checkpoint.clone()?, common.source.clone(), common.restore_count);
    let machine = common.machine_mut().filter(|machine| machine.applied() == meta.position)?;
    let (header, request_ids) = checkpoint_header(machine, meta, before.request_ids_stored_at());
    let state = machine.service_state()?;
    state.freeze();
    Some(CommitTask { header, state: state.clone(), request_ids, before, source, restore_count })
}

impl CommitResult {
    /// Switches to the new checkpoint, or keeps the changes in memory for the next one.
    ///
    /// # Errors
    /// The reason if the database has failed, after which its contents are unknown.
    pub(in crate::server::workers) fn complete(self, common: &mut Common) -> Result<(), String> {
        let event = match self.committed {
            // A snapshot from the leader has overtaken this one, which is not a failure.
            _ if self.restore_count != common.restore_count => MachineEvent::SnapshotDeclined,
            Err(CommitError::NotStarted(reason)) => MachineEvent::SnapshotFailed(reason),
            Err(CommitError::DatabaseFailed(reason)) => {
                common.events.push(MachineEvent::SnapshotFailed(reason.clone()));
                return Err(format!("its state could not be written: {reason}"));
            }
            Ok(Committed { checkpoint, size_bytes, frozen }) => {
                let state = common.machine_mut().and_then(Machine::service_state);
                // A machine that was rebuilt meanwhile still reads the old checkpoint, so it is rebuilt once more.
                if state.is_some_and(|state| !state.committed(Arc::clone(&checkpoint) as Arc<dyn Base>)) {
                    common.unload();
                }
                common.snapshot_taken(checkpoint.header().meta.clone(), size_bytes);
                // The frozen changes keep the database open, so they must be gone before its cache is resized.
                let may_resize = checkpoint.cache_bytes() != common.source.store.snapshots().state_cache_bytes();
                common.source.checkpoint = Some(checkpoint);
                if may_resize {
                    drop(frozen);
                } else {
                    drop_elsewhere(frozen);
                }
                return Ok(());
            }
        };
        if let Some(state) = common.machine_mut().and_then(Machine::service_state) {
            state.thaw();
        }
        common.events.push(event);
        Ok(())
    }
}

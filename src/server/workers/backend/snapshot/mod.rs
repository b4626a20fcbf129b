//! Takes a backend's snapshots, and verifies each by restoring a machine from it.
//!
//! A throw-away machine writes the snapshot in the background ([`task`]). It comes from an image, or from the previous
//! snapshot and the log ([`policy`]). The main machine writes one [itself](in_place) only with `isolation = "shared"`,
//! or if no copy is possible.
//!
//! A *live* snapshot must have the state of the main machine, because the files might lead to another one, or to none.
//! It repairs this replica or a quarantined one ([`Job::SnapshotAsIs`](crate::replica::Job)).

mod file;
mod in_place;
pub(crate) mod policy;
pub(crate) mod task;

pub(crate) use file::{SnapshotFailure, write_machine};

use crate::machine::{Machine, MemoryUse};
use crate::raft::SnapshotMeta;
use crate::server::memory::policy::SMALL_BACKEND_BYTES;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::HostError;
use crate::server::workers::task::SnapshotTask;
use task::{NotWritten, Order, SnapshotResult, StateSource, WriteTask, WrittenSnapshot};

/// While memory is low, a backend is reloaded if that leaves it at most this much of its memory.
const SHRUNK_PERCENT: u64 = 85;

/// So is one with over this many times its budget, as a refused upgrade can leave it on a node without images. Its
/// state could otherwise outgrow what other replicas may hold.
const MAX_BUDGETS: u64 = 2;

impl BackendHost {
    pub(crate) fn snapshot(&mut self, common: &mut Common, meta: SnapshotMeta) -> Result<(), HostError> {
        if self.has_last_good_copy(common) {
            return self.live_snapshot(common, meta);
        }
        if self.reproducibility.has_defect() {
            // The replica did not know yet that it must keep its log.
            common.events.push(MachineEvent::SnapshotDeclined);
            return Ok(());
        }
        self.begin_snapshot(common, Order { meta, is_live: false, restore_count: common.restore_count })
    }

    pub(crate) fn live_snapshot(&mut self, common: &mut Common, meta: SnapshotMeta) -> Result<(), HostError> {
        self.begin_snapshot(common, Order { meta, is_live: true, restore_count: common.restore_count })
    }

    fn begin_snapshot(&mut self, common: &mut Common, order: Order) -> Result<(), HostError> {
        if common.machine().is_none_or(|machine| machine.applied() != order.meta.position) {
            common.events.push(MachineEvent::SnapshotDeclined);
            return Ok(());
        }

        let state = self.state_for(common, &order);
        self.snapshots.begin(common.memory_bytes());
        let Some(state) = state else { return self.snapshot_in_place(common, order.meta) };
        let task = WriteTask { order, state, source: common.source.in_background() };
        common.tasks.snapshot = Some(SnapshotTask::Write(Box::new(task)));
        Ok(())
    }

    /// Returns `None` if the main machine must write the snapshot.
    fn state_for(&mut self, common: &mut Common, order: &Order) -> Option<StateSource> {
        if self.query_machines.is_none() || self.lacks_room_for_copy(common) {
            return None;
        }
        if order.is_live {
            // Even a short replay might not reach this state.
            self.images.refresh_if_before(common, order.meta.position.index);
            return self.state_from_image(common);
        }

        let latest = common.source.snapshot_index();
        let copies_at = if self.may_audit(common) {
            self.reproducibility.copies_before_snapshot(latest, order.meta.position.index)
        } else {
            Vec::new()
        };
        let needs_replay = if self.snapshots.is_handed_over() {
            !copies_at.is_empty()
        } else {
            self.snapshots.needs_replay() || self.reproducibility.has_news_since(latest)
        };
        if !needs_replay && let Some(state) = self.state_from_image(common) {
            return Some(state);
        }
        Some(StateSource::Log(self.reproducibility.audit(common.runner.as_ref()?.target(), copies_at)))
    }

    fn state_from_image(&mut self, common: &mut Common) -> Option<StateSource> {
        let writer_bytes = self.snapshots.writing_bytes(common.memory_bytes());
        Some(StateSource::Image(self.images.recent(common, writer_bytes)?, self.reproducibility.samples()))
    }

    pub(crate) fn finish_snapshot(&mut self, common: &mut Common, result: SnapshotResult) -> Result<(), HostError> {
        let Order { meta, is_live, restore_count } = result.order;
        let event = match result.written {
            // A snapshot from the leader has overtaken this one, which is not a failure.
            _ if restore_count != common.restore_count => MachineEvent::SnapshotDeclined,
            // The replica retries a declined snapshot at once, and must not do so forever because of a stray file.
            Err(NotWritten::Overtaken) if self.snapshots.overtaken_at == Some(meta.position.index) => {
                MachineEvent::SnapshotFailed("there is another snapshot of this entry".to_owned())
            }
            Err(NotWritten::Overtaken) => {
                self.snapshots.overtaken_at = Some(meta.position.index);
                MachineEvent::SnapshotDeclined
            }
            Err(NotWritten::LacksMemory) => {
                self.snapshots.has_copy_failed = true;
                common.drop_image();
                MachineEvent::SnapshotDeclined
            }
            Err(NotWritten::Failed(_)) if !is_live && self.check_damage(common).is_some() => {
                MachineEvent::SnapshotDeclined
            }
            Err(NotWritten::Failed(reason)) => MachineEvent::SnapshotFailed(reason),
            Err(NotWritten::Found(finding)) => {
                self.reproducibility.found(common, finding);
                MachineEvent::SnapshotDeclined
            }
            // An audit has failed meanwhile.
            Ok(_) if !is_live && self.reproducibility.has_defect() => MachineEvent::SnapshotDeclined,
            Ok(written) => {
                let was_loaded = common.machine().is_some();
                self.snapshot_taken(common, meta, &written);
                return if was_loaded { common.reload() } else { Ok(()) };
            }
        };
        self.snapshots.require_replay();
        common.events.push(event);
        Ok(())
    }

    /// Unloads a backend that has shrunk if the node needs the memory, since linear memory only grows.
    fn snapshot_taken(&mut self, common: &mut Common, meta: SnapshotMeta, written: &WrittenSnapshot) {
        let at = meta.position.index;
        // The log between an older image and the snapshot is about to go.
        self.images.refresh_if_before(common, at);
        common.snapshot_taken(meta, written.size_bytes);
        self.snapshots.taken(written);
        self.reproducibility.snapshot_taken(common, at);
        if self.reproducibility.has_defect() {
            return;
        }

        let main_bytes = self.snapshots.main_bytes;
        let has_shrunk = written.restored_bytes * 100 <= main_bytes * SHRUNK_PERCENT;
        let is_bloated = |memory: MemoryUse| memory.used_bytes > memory.budget_bytes * MAX_BUDGETS;
        let must_shrink =
            common.source.memory.is_low() || common.machine().and_then(Machine::memory).is_some_and(is_bloated);
        if has_shrunk && main_bytes > SMALL_BACKEND_BYTES && must_shrink {
            self.unload(common);
        }
    }

    /// Whether the peer's files no longer lead to the state of the main machine.
    fn has_last_good_copy(&self, common: &Common) -> bool {
        common.is_snapshot_damaged || self.reproducibility.is_live_only()
    }

    fn lacks_room_for_copy(&self, common: &mut Common) -> bool {
        self.snapshots.has_copy_failed || common.make_room(&Common::check_room_for_copy).is_err()
    }

    fn unload(&mut self, common: &mut Common) {
        self.drop_query_machines(common);
        common.unload();
    }
}

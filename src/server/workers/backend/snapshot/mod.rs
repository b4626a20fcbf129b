//! Takes a backend's snapshots: [`exact`] ones from feature level 10, and otherwise
//! [serde snapshots](super::serde_snapshots). Either kind is written in the background if possible ([`task`]).
//!
//! A *live* snapshot must have the state of the main machine, because the files might lead to another one, or to none.
//! It repairs this replica or a quarantined one ([`Job::SnapshotAsIs`](crate::replica::Job)). Every exact snapshot has
//! that state.

pub(super) mod exact;
mod file;
pub(crate) mod policy;
pub(crate) mod task;

pub(crate) use file::{SnapshotFailure, write_machine};

use crate::raft::SnapshotMeta;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::common::Common;
use crate::server::workers::copies::Fallback;
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::HostError;
use crate::server::workers::task::SnapshotTask;
use task::{NotWritten, Order, SnapshotResult, StateSource, WriteTask, WrittenSnapshot};

impl BackendHost {
    pub(crate) fn snapshot(&mut self, common: &mut Common, meta: SnapshotMeta) -> Result<(), HostError> {
        let is_live = match common.fallback() {
            Fallback::Files => false,
            Fallback::Log if !common.is_exact() => {
                // The replica did not know yet that it must keep its log.
                common.events.push(MachineEvent::SnapshotDeclined);
                return Ok(());
            }
            Fallback::Log | Fallback::Image | Fallback::Nothing => true,
        };
        self.begin_snapshot(common, Order { meta, is_live, restore_count: common.restore_count })
    }

    pub(crate) fn live_snapshot(&mut self, common: &mut Common, meta: SnapshotMeta) -> Result<(), HostError> {
        self.begin_snapshot(common, Order { meta, is_live: true, restore_count: common.restore_count })
    }

    fn begin_snapshot(&mut self, common: &mut Common, order: Order) -> Result<(), HostError> {
        if common.machine().is_none_or(|machine| machine.applied() != order.meta.position) {
            common.events.push(MachineEvent::SnapshotDeclined);
            return Ok(());
        }
        if !common.is_exact() {
            return self.begin_serde_snapshot(common, order);
        }
        self.begin_exact_snapshot(common, order);
        Ok(())
    }

    pub(super) fn write_in_background(common: &mut Common, order: Order, state: StateSource) {
        let task = WriteTask { order, state, source: common.source.in_background() };
        common.tasks.snapshot = Some(SnapshotTask::Write(Box::new(task)));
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
            // A defect was found meanwhile.
            Ok(_) if !is_live && common.defect().is_some() => MachineEvent::SnapshotDeclined,
            Ok(written) => {
                let was_loaded = common.machine().is_some();
                self.snapshot_taken(common, meta, &written);
                return if was_loaded { common.reload() } else { Ok(()) };
            }
        };
        self.reproducibility.replays.require();
        common.events.push(event);
        Ok(())
    }

    pub(super) fn snapshot_taken(&mut self, common: &mut Common, meta: SnapshotMeta, written: &WrittenSnapshot) {
        let at = meta.position.index;
        // The log between an older image and the snapshot is about to go.
        self.images.refresh_if_before(common, at);
        common.snapshot_taken(meta, written.size_bytes);
        self.snapshots.taken(written);

        match written.check {
            None => common.set_defect(None),
            Some(check) => self.serde_snapshot_taken(common, at, written.size_bytes, check),
        }
    }
}

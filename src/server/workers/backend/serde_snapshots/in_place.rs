//! Has the main machine write a snapshot itself. It applies nothing meanwhile.

use crate::machine::{Machine, Runner};
use crate::raft::SnapshotMeta;
use crate::server::memory::Shortage;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::serde_snapshots::task::{SerdeCheck, memory_bytes};
use crate::server::workers::backend::snapshot::SnapshotFailure;
use crate::server::workers::backend::snapshot::task::WrittenSnapshot;
use crate::server::workers::common::Common;
use crate::server::workers::copies::Fallback;
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::{HostError, RebuildError};
use crate::sys::clock::thread_cpu_time;

/// A snapshot file that has not been verified yet.
pub(crate) struct WrittenFile {
    size_bytes: u64,
    /// The linear memory of the machine after it has written the file.
    writer_bytes: u64,
}

impl BackendHost {
    pub(super) fn snapshot_in_place(&mut self, common: &mut Common, meta: SnapshotMeta) -> Result<(), HostError> {
        let start = thread_cpu_time();
        let written = self.write_in_place(common, &meta);

        // Without room for both, the main machine makes way for the one that verifies the snapshot. It also goes if
        // writing has taken it beyond its budget, which would then no longer limit its state.
        let memory = common.machine().and_then(Machine::memory);
        let is_bloated = memory.is_some_and(|it| it.used_bytes > it.budget_bytes.max(self.snapshots.main_bytes));
        let is_replaceable = matches!(common.fallback(), Fallback::Files | Fallback::Image);
        if is_replaceable && (is_bloated || self.lacks_room_for_copy(common)) {
            self.unload(common);
        }
        self.snapshots.has_copy_failed = false;
        self.snapshots.main_bytes = self.snapshots.main_bytes.max(common.memory_bytes());

        let verified = written.and_then(|WrittenFile { size_bytes, writer_bytes }| {
            let restored = flatten(common.source.memory.bounded(|| common.source.verify_snapshot(&meta)))?;
            let check = Some(SerdeCheck { restored_bytes: memory_bytes(&restored), is_replayed: false });
            let cpu_time = thread_cpu_time().saturating_sub(start);
            Ok((WrittenSnapshot { size_bytes, writer_bytes, cpu_time, check }, restored))
        });
        match verified {
            Ok((written, restored)) => self.accept_unless_lossy(common, meta, &written, restored)?,
            Err(reason) => common.events.push(MachineEvent::SnapshotFailed(reason)),
        }
        common.reload()
    }

    /// Writes the state into a file, or returns why that failed. A machine that dies of it is left unloaded.
    ///
    /// The last good copy of the state is only written behind an image, to which it then returns. Only a component that
    /// cannot be copied has to take the risk.
    pub(crate) fn write_in_place(&mut self, common: &mut Common, meta: &SnapshotMeta) -> Result<WrittenFile, String> {
        let has_image = common.has_last_good_copy() && {
            if !common.has_image() {
                self.make_room(common, Common::check_room_for_copy).map_err(|shortage| shortage.to_string())?;
            }
            self.images.current(common, 0).is_some()
        };

        let Common { runner, source, .. } = common;
        let machine = runner.as_mut().and_then(Runner::machine_mut).ok_or("there was no machine")?;
        let written = source.memory.bounded(|| source.write_snapshot(machine, meta));
        let writer_bytes = memory_bytes(machine);

        if let Some(runner) = runner.as_mut().filter(|_| has_image) {
            runner.revert_to_image();
        } else if matches!(written, Err(_) | Ok(Err(SnapshotFailure::Fault(_)))) {
            self.drop_query_machines(common);
            common.give_up_machine();
        }
        self.images.trim(common, false);
        flatten(written).map(|size_bytes| WrittenFile { size_bytes, writer_bytes })
    }

    fn accept_unless_lossy(
        &mut self,
        common: &mut Common,
        meta: SnapshotMeta,
        written: &WrittenSnapshot,
        restored: Machine,
    ) -> Result<(), RebuildError> {
        if let Some(finding) = self.reproducibility.try_samples(restored, &mut self.samples, common) {
            self.reproducibility.found(common, finding);
            common.events.push(MachineEvent::SnapshotDeclined);
            common.source.store.snapshots().remove_one(common.source.incarnation, meta.position)?;
        } else {
            self.snapshot_taken(common, meta, written);
        }
        Ok(())
    }
}

/// Turns either failure of work with bounded memory into its message.
fn flatten<T>(result: Result<Result<T, impl ToString>, Shortage>) -> Result<T, String> {
    result.map_err(|shortage| shortage.to_string())?.map_err(|error| error.to_string())
}

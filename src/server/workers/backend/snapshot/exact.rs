//! Takes exact snapshots. They are written from an image in the background, or else straight from the main machine.
//!
//! Neither way calls the backend or needs another instance, so nothing can be lost, and no state has to be restored to
//! check that.

use crate::raft::SnapshotMeta;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::snapshot::task::{Order, StateSource, WrittenSnapshot};
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::sys::clock::thread_cpu_time;

impl BackendHost {
    pub(super) fn begin_exact_snapshot(&mut self, common: &mut Common, order: Order) {
        let memory_bytes = common.memory_bytes();
        self.snapshots.begin(memory_bytes);

        // With `isolation = "shared"`, the operator has planned for no copy.
        let image = if self.query_machines.is_some() { self.images.current(common, 0) } else { None };
        if let Some(image) = image {
            return Self::write_in_background(common, order, StateSource::Exact(image, memory_bytes));
        }

        match write_from_main(common, &order.meta) {
            Ok(written) => self.snapshot_taken(common, order.meta, &written),
            Err(reason) => common.events.push(MachineEvent::SnapshotFailed(reason)),
        }
    }
}

/// Writes the main machine, which applies nothing meanwhile. Returns why that has failed.
pub(in crate::server::workers::backend) fn write_from_main(
    common: &mut Common,
    meta: &SnapshotMeta,
) -> Result<WrittenSnapshot, String> {
    let memory_bytes = common.memory_bytes();
    let source = common.source.clone();
    let machine = common.machine_mut().ok_or("there was no machine")?;
    assert!(machine.is_exact(), "only an exact machine stays as it is while it writes a snapshot");

    let start = thread_cpu_time();
    let size_bytes = source.write_snapshot(machine, meta).map_err(|error| error.to_string())?;
    Ok(WrittenSnapshot::exact(size_bytes, memory_bytes, start))
}

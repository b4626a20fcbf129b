//! Takes exact snapshots. They are written from an image in the background, or else straight from the main machine.
//!
//! Neither way calls the backend or needs another instance, so nothing can be lost, and no state has to be restored to
//! check that.

use std::time::Duration;

use crate::machine::{Image, SnapshotError};
use crate::raft::SnapshotMeta;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::snapshot::file::write_chunks;
use crate::server::workers::backend::snapshot::task::{NotWritten, Order, StateSource, WrittenSnapshot};
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::{RebuildSource, snapshot_header};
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
    Ok(written(size_bytes, memory_bytes, start))
}

pub(super) fn write_from_image(
    image: &Image,
    memory_bytes: u64,
    order: &Order,
    source: &RebuildSource,
) -> Result<WrittenSnapshot, NotWritten> {
    assert_eq!(image.applied(), order.meta.position, "a snapshot is of the image's last entry");
    order.check_none_exists(source)?;

    let start = thread_cpu_time();
    let writer = source.store.snapshots().create(source.incarnation, &snapshot_header(image, &order.meta))?;
    let size_bytes = write_chunks(writer, &|| source.yield_if_background(), |sink| {
        image.write_snapshot(sink).map_err(SnapshotError::Sink)
    })?;
    Ok(written(size_bytes, memory_bytes, start))
}

/// `start` is the thread's CPU time before the snapshot.
fn written(size_bytes: u64, memory_bytes: u64, start: Duration) -> WrittenSnapshot {
    let cpu_time = thread_cpu_time().saturating_sub(start);
    WrittenSnapshot { size_bytes, writer_bytes: memory_bytes, cpu_time, check: None }
}

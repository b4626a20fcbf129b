//! Takes a snapshot in the background.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::{Image, SnapshotError};
use crate::raft::SnapshotMeta;
use crate::server::workers::backend::serde_snapshots::audit::Finding;
use crate::server::workers::backend::serde_snapshots::task::{SerdeCheck, SerdeSource};
use crate::server::workers::backend::snapshot::file::write_chunks;
use crate::server::workers::rebuild::{RebuildSource, snapshot_header};
use crate::store::StoreError;
use crate::sys::clock::thread_cpu_time;

/// A snapshot file to write in the background.
pub(in crate::server::workers) struct WriteTask {
    pub(in crate::server::workers::backend) order: Order,
    pub(crate) state: StateSource,
    pub(in crate::server::workers::backend) source: RebuildSource,
}

/// Which snapshot a task takes.
#[derive(Clone)]
pub(in crate::server::workers::backend) struct Order {
    pub(in crate::server::workers::backend) meta: SnapshotMeta,
    /// Whether the state of the main machine is needed, even if the backend's snapshots lose some of it.
    pub(in crate::server::workers::backend) is_live: bool,
    /// The host's count when the task began.
    pub(in crate::server::workers::backend) restore_count: u64,
}

/// What a snapshot is written from.
pub(in crate::server::workers) enum StateSource {
    /// An image at the snapshot's entry, and the size of its memory in bytes.
    Exact(Arc<Image>, u64),
    Serde(SerdeSource),
}

/// The result of a [`WriteTask`].
pub(crate) struct SnapshotResult {
    pub(in crate::server::workers::backend) order: Order,
    pub(in crate::server::workers::backend) written: Result<WrittenSnapshot, NotWritten>,
}

/// Why a [`WriteTask`] has left no snapshot.
pub(in crate::server::workers::backend) enum NotWritten {
    /// A snapshot from another node covers the entry.
    Overtaken,
    /// A copy of the machine did not fit.
    LacksMemory,
    /// The snapshot would not reproduce the backend.
    Found(Finding),
    Failed(String),
}

impl<E: std::error::Error> From<E> for NotWritten {
    fn from(error: E) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A snapshot that is durable.
pub(in crate::server::workers::backend) struct WrittenSnapshot {
    pub(in crate::server::workers::backend) size_bytes: u64,
    /// The linear memory of the machine that has written it, afterwards. Only the backend's own `snapshot` needs more.
    pub(in crate::server::workers::backend) writer_bytes: u64,
    /// The CPU time for writing and checking it.
    pub(in crate::server::workers::backend) cpu_time: Duration,
    /// `None` for an exact snapshot, which needs none.
    pub(in crate::server::workers::backend) check: Option<SerdeCheck>,
}

impl WrittenSnapshot {
    /// `start` is the thread's CPU time before the snapshot.
    pub(super) fn exact(size_bytes: u64, memory_bytes: u64, start: Duration) -> Self {
        let cpu_time = thread_cpu_time().saturating_sub(start);
        Self { size_bytes, writer_bytes: memory_bytes, cpu_time, check: None }
    }
}

impl WriteTask {
    pub(crate) fn run(self) -> SnapshotResult {
        let order = self.order.clone();
        let written = self.source.memory.clone().bounded(|| self.write()).unwrap_or(Err(NotWritten::LacksMemory));
        SnapshotResult { order, written }
    }

    pub(crate) fn failed(&self, reason: String) -> SnapshotResult {
        SnapshotResult { order: self.order.clone(), written: Err(NotWritten::Failed(reason)) }
    }

    fn write(self) -> Result<WrittenSnapshot, NotWritten> {
        match self.state {
            StateSource::Exact(image, memory_bytes) => {
                write_from_image(&image, memory_bytes, &self.order, &self.source)
            }
            StateSource::Serde(state) => state.write(&self.order, self.source),
        }
    }
}

fn write_from_image(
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
    Ok(WrittenSnapshot::exact(size_bytes, memory_bytes, start))
}

impl Order {
    /// Fails if a snapshot of this entry exists. Another node must have sent it, and only a live snapshot may overwrite it.
    pub(in crate::server::workers::backend) fn check_none_exists(
        &self,
        source: &RebuildSource,
    ) -> Result<(), NotWritten> {
        if self.is_live {
            return Ok(());
        }
        match source.store.snapshots().open(source.incarnation, self.meta.position) {
            Err(StoreError::SnapshotMissing { .. }) => Ok(()),
            _ => Err(NotWritten::Overtaken),
        }
    }
}

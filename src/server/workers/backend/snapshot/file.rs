//! Writes a machine into a snapshot file, and verifies that.

use crate::machine::{ChunkSink, Fault, Machine, SnapshotError, StartError};
use crate::raft::SnapshotMeta;
use crate::server::workers::rebuild::{RebuildError, RebuildSource, snapshot_header};
use crate::store::SnapshotWriter;

/// Why no snapshot was written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotFailure {
    /// The machine died while it wrote its state.
    #[error(transparent)]
    Fault(Fault),
    #[error(transparent)]
    Rebuild(RebuildError),
}

impl<E: Into<RebuildError>> From<E> for SnapshotFailure {
    fn from(error: E) -> Self {
        Self::Rebuild(error.into())
    }
}

/// Writes the backend's part of a snapshot after its header, and returns the size of the file in bytes. Calls
/// `before_chunk` before each chunk.
pub(crate) fn write_machine(
    machine: &mut Machine,
    writer: SnapshotWriter,
    before_chunk: &dyn Fn(),
) -> Result<u64, SnapshotFailure> {
    write_chunks(writer, before_chunk, |sink| machine.write_snapshot(sink))
}

/// Like [`write_machine`], for the chunks that `produce` passes to its sink.
pub(super) fn write_chunks(
    mut writer: SnapshotWriter,
    before_chunk: &dyn Fn(),
    produce: impl FnOnce(ChunkSink<'_>) -> Result<(), SnapshotError>,
) -> Result<u64, SnapshotFailure> {
    let mut failure = None;
    let written = produce(&mut |chunk| {
        before_chunk();
        writer.write(&chunk).map_err(|error| {
            let reason = error.to_string();
            failure = Some(error);
            reason
        })
    });
    match (written, failure) {
        (Ok(()), _) => {}
        (Err(SnapshotError::Fault(fault)), _) => return Err(SnapshotFailure::Fault(fault)),
        (Err(SnapshotError::Sink(_)), Some(error)) => return Err(error.into()),
        (Err(SnapshotError::Sink(reason)), None) => return Err(StartError::Source(reason).into()),
    }
    Ok(writer.finish()?.size_bytes)
}

impl RebuildSource {
    /// Writes a snapshot of a machine, and returns its size in bytes.
    pub(in crate::server::workers) fn write_snapshot(
        &self,
        machine: &mut Machine,
        meta: &SnapshotMeta,
    ) -> Result<u64, SnapshotFailure> {
        let writer = self.store.snapshots().create(self.incarnation, &snapshot_header(machine, meta))?;
        write_machine(machine, writer, &|| self.yield_if_background())
    }

    /// Restores a machine from a written snapshot, and removes the snapshot if that fails. The log before a snapshot is
    /// deleted, so a snapshot that the backend cannot restore must never be accepted.
    pub(in crate::server::workers) fn verify_snapshot(&self, meta: &SnapshotMeta) -> Result<Machine, RebuildError> {
        let result = self.open_snapshot(meta);
        if result.is_err() {
            self.store.snapshots().remove_one(self.incarnation, meta.position)?;
        }
        result
    }
}

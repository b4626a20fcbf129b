//! Reads the state of an instance in chunks, for snapshots and upgrades.

use bytes::Bytes;

use crate::component::Fault;

/// Reads the state of an instance, chunk by chunk.
pub trait StateReader {
    /// Returns the next chunk, of 1 to `max_bytes` bytes, or `None` after the last.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return: the instance is dead.
    fn next_chunk(&mut self, max_bytes: u32) -> Result<Option<Bytes>, Fault>;

    /// Stops reading, possibly before the end. The instance remains usable.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return: the instance is dead.
    fn close(self: Box<Self>) -> Result<(), Fault>;
}

/// The state of an in-process backend. Its chunks are returned unchanged.
impl<I: Iterator<Item = Bytes>> StateReader for I {
    fn next_chunk(&mut self, _max_bytes: u32) -> Result<Option<Bytes>, Fault> {
        Ok(self.next())
    }

    fn close(self: Box<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

/// Why a snapshot was not written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The backend died while writing it.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The sink could not store it.
    #[error("the snapshot could not be stored: {0}")]
    Sink(String),
}

/// Passes all chunks of a reader to `sink`, and closes the reader even if the sink fails.
pub(crate) fn copy_state(
    mut reader: Box<dyn StateReader + '_>,
    max_chunk_bytes: u32,
    sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
) -> Result<(), SnapshotError> {
    let mut written = Ok(());
    while written.is_ok()
        && let Some(chunk) = reader.next_chunk(max_chunk_bytes)?
    {
        written = sink(chunk);
    }
    reader.close()?;
    written.map_err(SnapshotError::Sink)
}

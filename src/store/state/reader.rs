//! Streams a checkpoint, for backups and for transfers to other nodes.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::checkpoint::Checkpoint;
use crate::service::{Base, BaseReader, State};
use crate::store::StoreError;

/// Reads a checkpoint as a stream of snapshot data.
pub(in crate::store) struct CheckpointReader {
    checkpoint: Arc<Checkpoint>,
    state: BaseReader,
    /// Approximate number of bytes that have not been read yet.
    left_bytes: u64,
}

impl CheckpointReader {
    pub(in crate::store) fn new(checkpoint: Arc<Checkpoint>) -> Self {
        let state = BaseReader::new(Arc::clone(&checkpoint) as Arc<dyn Base>);
        let left_bytes =
            State::of_base(Arc::clone(&checkpoint) as Arc<dyn Base>).map_or(0, |state| state.stored_bytes());
        let left_bytes = left_bytes + checkpoint.request_ids_bytes();
        Self { checkpoint, state, left_bytes }
    }

    pub(in crate::store) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub(in crate::store) fn left_bytes(&self) -> u64 {
        self.left_bytes
    }

    /// Returns the next chunk of at most `max_bytes`, or `None` at the end.
    pub(in crate::store) fn next(&mut self, max_bytes: usize) -> Result<Option<Bytes>, StoreError> {
        let chunk = self.state.next_chunk(max_bytes).map_err(|reason| self.checkpoint.reject(&reason))?;
        self.left_bytes = self.left_bytes.saturating_sub(chunk.as_ref().map_or(0, Bytes::len) as u64);
        Ok(chunk)
    }
}

impl fmt::Debug for CheckpointReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.checkpoint.fmt(f)
    }
}

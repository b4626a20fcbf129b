//! The store's writer thread. It makes queued operations durable in batches, with one sync per batch. Operations that
//! arrive during a sync wait in the queue, and form the next batch.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::StorageEngine;
use super::queue::{Completion, WriteQueue};
use crate::store::StoreError;

/// Receives the store's results. The methods run on the writer thread and block further writes, so they must return
/// quickly. They must not call [`Store::close`](crate::store::Store::close): `close` has to wait until the writer
/// thread has made the queued operations durable, and that thread cannot wait for itself.
pub trait DurableSink: Send + 'static {
    /// Reports the operations that have become durable, in the order in which they were requested. Called once per
    /// batch.
    fn durable(&mut self, completions: Vec<Completion>);

    /// Reports that the store has failed and will not make anything else durable. The node must stop. This is the last
    /// call.
    fn failed(&mut self, error: StoreError);
}

/// Runs until the queue is closed and empty, or until an error.
pub(in crate::store) fn run(
    mut engine: StorageEngine,
    max_segment_bytes: usize,
    queue: &WriteQueue,
    mut sink: Box<dyn DurableSink>,
) {
    // redb panics on some kinds of damaged file. Without `catch_unwind`, the thread would end silently and the node
    // would wait forever.
    let served = catch_unwind(AssertUnwindSafe(|| serve(&mut engine, max_segment_bytes, queue, sink.as_mut())));
    queue.abandon();
    match served.unwrap_or(Err(StoreError::WriterPanicked)) {
        Ok(()) => engine.close(),
        Err(error) => {
            engine.view().close();
            sink.failed(error);
        }
    }
}

fn serve(
    engine: &mut StorageEngine,
    max_segment_bytes: usize,
    queue: &WriteQueue,
    sink: &mut dyn DurableSink,
) -> Result<(), StoreError> {
    while let Some(operations) = queue.take(max_segment_bytes, engine.is_reclaiming())? {
        if operations.is_empty() {
            // Either the engine has disk space to reclaim, or the flusher has failed. (The flusher is the thread that
            // copies batches from the write-ahead log to the database.) If it has failed, this call returns its error.
            // So the store stops acknowledging writes, even if the write-ahead log could still take them.
            engine.wait_for_flush()?;
        }
        let (completions, follow_up) = engine.make_durable(operations)?;
        if !completions.is_empty() {
            sink.durable(completions);
        }
        engine.follow_up(follow_up)?;
    }
    Ok(())
}

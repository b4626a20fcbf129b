//! Passes the streams of a client on to a node that the client cannot reach.
//!
//! The relay copies bytes, and knows nothing about the requests in them. So it never retries, and never answers in the
//! other node's place. Whatever fails resets the stream, after which the client cannot tell whether a write was applied,
//! just as after a broken connection.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::client::upstream::Upstream;
use crate::transport::{FrameError, FrameReader, FrameWriter, MemoryBudget, RecvStream, Role, SendStream};

/// The code with which a relay resets and stops streams.
pub(super) const RELAY_FAILED: u32 = 1;

/// A stream whose receiver takes nothing for this long is charged for what QUIC can buffer of it.
const STALL: Duration = Duration::from_millis(100);
const STALLED_BYTES: usize = 2 << 20;

const MAX_CHUNKS_AT_ONCE: usize = 32;

/// Resets a stream unless it was finished. Dropping it alone would finish it, and a part would look like the whole.
struct ResetOnDrop(Option<SendStream>);

/// Copies a client's stream to another node and back, until both directions have ended or one fails.
pub(super) async fn both_ways(
    (client, budget): (&Role, &MemoryBudget),
    upstream: impl Future<Output = Option<Upstream>>,
    (reader, writer): (FrameReader, FrameWriter),
) -> Result<(), FrameError> {
    let to_client = ResetOnDrop(Some(writer.into_inner()));
    let (first, from_client) = reader.into_parts();
    let Some(upstream) = upstream.await else { return Ok(()) };
    let (to_node, from_node) = upstream.open_stream(client).await?;

    // A wait for the node to stop a stream can leave memory in its connection, which lasts. Writes notice that too.
    let abandoned = to_client.0.as_ref().expect("the stream is not finished yet").stopped();
    let requests = copy(first, from_client, ResetOnDrop(Some(to_node)), std::future::pending::<()>(), budget);
    let replies = copy(Bytes::new(), from_node, to_client, abandoned, budget);
    tokio::try_join!(requests, replies).map(drop)
}

/// Copies one direction. If its receiver wants no more, that is passed on, and the other direction continues.
async fn copy(
    first: Bytes,
    mut from: RecvStream,
    mut to: ResetOnDrop,
    stopped: impl Future,
    budget: &MemoryBudget,
) -> Result<(), FrameError> {
    let stream = to.0.as_mut().expect("the stream is not finished yet");
    let mut stopped = pin!(stopped);
    let mut chunks = vec![first];
    loop {
        match write(stream, &mut chunks, budget).await {
            Err(FrameError::Stopped { .. }) => return Ok(()),
            written => written?,
        }

        chunks.resize(MAX_CHUNKS_AT_ONCE, Bytes::new());
        let count = tokio::select! {
            biased;
            count = from.read_chunks(&mut chunks) => count?,
            // A connection that is lost fails the other direction too.
            _ = &mut stopped => return Ok(()),
        };
        let Some(count) = count else { break };
        chunks.truncate(count);
    }

    // An error means that the receiver has stopped the stream.
    let _ = to.0.take().map(|mut stream| stream.finish());
    Ok(())
}

async fn write(stream: &mut SendStream, chunks: &mut [Bytes], budget: &MemoryBudget) -> Result<(), FrameError> {
    let mut writing = pin!(stream.write_all_chunks(chunks));
    if let Ok(written) = timeout(STALL, &mut writing).await {
        return Ok(written?);
    }

    let mut charge = budget.charge();
    if !charge.add(STALLED_BYTES) {
        return Err(FrameError::OverBudget);
    }
    Ok(writing.await?)
}

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        // An error means that the stream has already ended.
        let _ = self.0.as_mut().map(|stream| stream.reset(RELAY_FAILED.into()));
    }
}

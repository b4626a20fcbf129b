//! Limits the long-lived streams of a client's connection, so that short requests always find a stream.
//!
//! Each stream that QUIC allows takes memory, so a connection's limit grows with the streams in use. That of another node
//! can reach tens of thousands, since it forwards the requests of all its HTTP clients over one connection.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::protocol::MAX_MULTIPLEXED_STREAMS;
use crate::transport::Connection;

/// Maximum number of multiplexed streams on another node's connection. It opens one per client whose requests it
/// forwards.
const MAX_MULTIPLEXED_OF_NODE: usize = 24_576;

/// Maximum number of live queries on a connection, and of those that the HTTP listener has at its own node. Only a
/// node has enough streams to reach it.
pub(super) const MAX_LIVE: usize = 65_536;

/// Maximum number of streams on a node's connection. At least 8,192 remain for short requests.
const MAX_STREAMS_OF_NODE: usize = MAX_MULTIPLEXED_OF_NODE + MAX_LIVE + 8_192;

/// The free slots for long-lived streams. The task of each open stream holds a clone of the `Arc`.
pub(super) struct StreamSlots {
    pub(super) multiplexed: Semaphore,
    /// For multiplexed streams on behalf of others. An administrator reaches QUIC's limit on streams first.
    pub(super) passed_on: Semaphore,
    pub(super) live: Semaphore,
}

/// The streams of one connection.
pub(super) struct StreamLimit {
    slots: Arc<StreamSlots>,
    /// The highest limit on streams that was needed so far.
    allowed: usize,
}

impl StreamSlots {
    pub(super) fn new() -> Self {
        Self {
            multiplexed: Semaphore::new(MAX_MULTIPLEXED_STREAMS),
            passed_on: Semaphore::new(MAX_MULTIPLEXED_OF_NODE),
            live: Semaphore::new(MAX_LIVE),
        }
    }
}

impl StreamLimit {
    pub(super) fn new() -> Self {
        Self { slots: Arc::new(StreamSlots::new()), allowed: 0 }
    }

    /// Counts a stream that the connection has opened, until the result is dropped.
    pub(super) fn accepted(&mut self, connection: &Connection) -> Arc<StreamSlots> {
        let needed = (2 * Arc::strong_count(&self.slots)).next_power_of_two().min(MAX_STREAMS_OF_NODE);
        if self.allowed < needed {
            self.allowed = needed;
            if connection.identity().is_node() {
                connection.allow_bi_streams(needed as u32);
            } else {
                connection.limit_bi_streams(needed as u32);
            }
        }
        Arc::clone(&self.slots)
    }
}

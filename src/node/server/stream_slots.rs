//! Limits the long-lived streams of a client's connection, so that short requests always find a stream.
//!
//! A node passes on the requests of all its HTTP clients over one connection. That may need tens of thousands of streams, so its
//! QUIC limit grows with the streams in use.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::protocol::MAX_MULTIPLEXED_STREAMS;
use crate::transport::{Connection, Role};

/// Most multiplexed streams of another node's connection. It opens one for each client whose requests it passes on.
const MAX_MULTIPLEXED_OF_NODE: usize = 24_576;

/// Most live queries of a connection. Only a node has so many streams.
const MAX_LIVE: usize = 65_536;

/// Most streams of a node's connection. At least 8,192 remain for short requests.
const MAX_STREAMS_OF_NODE: usize = MAX_MULTIPLEXED_OF_NODE + MAX_LIVE + 8_192;

/// The free places for long-lived streams. The task of each open stream has a clone of the `Arc`.
pub(super) struct StreamSlots {
    pub(super) multiplexed: Semaphore,
    pub(super) live: Semaphore,
}

/// The streams of one connection.
pub(super) struct StreamLimit {
    slots: Arc<StreamSlots>,
    /// How many streams the connection was last allowed. None if its limit is fixed.
    allowed: Option<usize>,
}

impl StreamLimit {
    pub(super) fn of(identity: &Role) -> Self {
        let multiplexed = if identity.is_node() { MAX_MULTIPLEXED_OF_NODE } else { MAX_MULTIPLEXED_STREAMS };
        let slots = StreamSlots { multiplexed: Semaphore::new(multiplexed), live: Semaphore::new(MAX_LIVE) };
        Self { slots: Arc::new(slots), allowed: identity.is_node().then_some(0) }
    }

    /// Counts a stream that the connection has opened, until the result is dropped.
    pub(super) fn accepted(&mut self, connection: &Connection) -> Arc<StreamSlots> {
        let needed = (2 * Arc::strong_count(&self.slots)).next_power_of_two().min(MAX_STREAMS_OF_NODE);
        if let Some(allowed) = self.allowed.as_mut().filter(|allowed| **allowed < needed) {
            *allowed = needed;
            connection.allow_bi_streams(needed as u32);
        }
        Arc::clone(&self.slots)
    }
}

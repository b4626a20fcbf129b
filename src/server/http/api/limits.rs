//! Per-caller limits on this listener.
//!
//! The resources that a caller uses in the cluster fall under the same quotas as those of QUIC clients. These limits
//! cover what the listener itself holds: request bodies, unread responses, live queries and WebSockets.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::server::http::api::error::ApiError;
use crate::server::http::problem_type::ProblemType;
use crate::transport::{Charge, MemoryBudget, Role};

/// Maximum number of requests in progress.
const MAX_REQUESTS: usize = 1_024;

/// Maximum total size of request bodies and unread responses, in bytes.
const MAX_BYTES: usize = 128 << 20;

/// Maximum number of live queries and WebSockets.
const MAX_STREAMS: usize = 256;

/// Maximum number of answers that live queries of backends are fetching or holding. Each can have 1 MiB, and its size is
/// known only once it is here.
const MAX_REFRESHES: usize = 64;

/// [`MAX_REQUESTS`] for all anonymous callers together. With their streams and their live queries, that fills the quota
/// that one client has in the cluster.
const MAX_ANONYMOUS_REQUESTS: usize = 4_096;

/// [`MAX_STREAMS`] for all anonymous callers together. By default, that leaves three quarters of a node's streams to
/// users.
const MAX_ANONYMOUS_STREAMS: usize = 4_096;

/// The limits of one caller. Cheap to clone.
#[derive(Clone)]
pub(super) struct Limits {
    requests: Arc<Semaphore>,
    bytes: MemoryBudget,
    streams: Arc<Semaphore>,
    refreshes: Arc<Semaphore>,
}

/// Counts a request against the limits until it is dropped.
pub(super) struct RequestPermit {
    bytes: Charge,
    _request: OwnedSemaphorePermit,
}

/// Counts a live query or a WebSocket against the limits until it is dropped.
pub(super) struct StreamPermit {
    _stream: OwnedSemaphorePermit,
}

impl Default for Limits {
    fn default() -> Self {
        Self::new(MAX_REQUESTS, MAX_STREAMS)
    }
}

impl Limits {
    pub(super) fn of(role: &Role) -> Self {
        if role.is_anonymous() { Self::new(MAX_ANONYMOUS_REQUESTS, MAX_ANONYMOUS_STREAMS) } else { Self::default() }
    }

    fn new(requests: usize, streams: usize) -> Self {
        let (requests, streams) = (Arc::new(Semaphore::new(requests)), Arc::new(Semaphore::new(streams)));
        Self {
            requests,
            bytes: MemoryBudget::new(MAX_BYTES),
            streams,
            refreshes: Arc::new(Semaphore::new(MAX_REFRESHES)),
        }
    }

    /// Whether nothing counts against these limits, and there is no other clone of them.
    pub(super) fn are_unused(&self) -> bool {
        // Each permit has a clone of its semaphore.
        Arc::strong_count(&self.requests) == 1 && Arc::strong_count(&self.streams) == 1
    }

    /// Counts a request with a body of up to this many bytes.
    pub(super) fn request(&self, bytes: usize) -> Result<RequestPermit, ApiError> {
        let request = Arc::clone(&self.requests).try_acquire_owned();
        let mut permit = RequestPermit {
            _request: request.map_err(|_| too_much("too many unanswered requests"))?,
            bytes: self.bytes.charge(),
        };
        permit.hold(bytes)?;
        Ok(permit)
    }

    /// Counts bytes that are kept without a request, such as the arguments of a socket's live query.
    pub(super) fn bytes(&self, bytes: usize) -> Result<Charge, ApiError> {
        let mut charge = self.bytes.charge();
        if charge.add(bytes) {
            Ok(charge)
        } else {
            Err(too_much("too many bytes in requests, live queries and unread events"))
        }
    }

    /// Waits until a live query of a backend may fetch its next answer.
    pub(super) async fn refresh(&self) -> SemaphorePermit<'_> {
        self.refreshes.acquire().await.expect("the semaphore is never closed")
    }

    /// Counts a live query or a WebSocket.
    pub(super) fn stream(&self) -> Result<StreamPermit, ApiError> {
        let stream = Arc::clone(&self.streams).try_acquire_owned();
        let refused = |_| too_much("too many live queries and sessions").with_type(ProblemType::TooManyStreams);
        Ok(StreamPermit { _stream: stream.map_err(refused)? })
    }
}

impl RequestPermit {
    /// Counts more bytes.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), ApiError> {
        if self.bytes.add(bytes) {
            Ok(())
        } else {
            Err(too_much("too many bytes in requests and unread answers or events"))
        }
    }

    /// Releases the bytes of a body that has been dropped.
    pub(super) fn release_bytes(&mut self) {
        self.bytes.clear();
    }
}

fn too_much(what: &str) -> ApiError {
    ApiError::too_much(format!("you have {what} on this node; try again in a moment, or use another node"))
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    #[test]
    fn open_requests_and_streams_count_against_the_limits_until_they_end() {
        let limits = Limits::default();
        let requests: Vec<_> = (0..MAX_REQUESTS).map(|_| limits.request(0).ok().unwrap()).collect();
        assert_eq!(limits.request(0).err().unwrap().status(), StatusCode::TOO_MANY_REQUESTS);
        drop(requests);
        let mut large = limits.request(MAX_BYTES).ok().unwrap();
        assert!(limits.request(1).is_err());
        large.release_bytes();
        assert!(limits.request(1).is_ok());
        let streams: Vec<_> = (0..MAX_STREAMS).map(|_| limits.stream().ok().unwrap()).collect();
        assert!(limits.stream().is_err());
        drop(streams);
        assert!(limits.stream().is_ok());
    }
}

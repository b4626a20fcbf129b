//! The timeouts of light sessions and sessions.

use std::time::Duration;

/// Timeouts of a [`LightSession`](crate::client::LightSession) or a [`Session`](crate::client::Session).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionOptions {
    /// Limit for a whole call, including all attempts. Default: 10 s.
    pub request_timeout: Duration,
    /// Limit for one attempt at one peer, doubled whenever all peers have taken longer. It counts from the last
    /// progress, so only `request_timeout` ends a transfer that advances. Default: 2 s.
    ///
    /// A write without a request ID cannot be retried once it is sent. For it this only limits the time to connect, and
    /// it waits for its answer until `request_timeout` is up.
    pub attempt_timeout: Duration,
    /// How long a failed peer is skipped while other peers are left to ask. Default: 5 s.
    pub fail_timeout: Duration,
    /// How long other peers' hints that a failed peer is the leader are ignored. About the time that they need to
    /// notice the failure. Default: 500 ms.
    pub leader_fail_timeout: Duration,
    /// Pause before the next attempt if the peer that was asked knows no leader. Default: 30 ms.
    pub retry_pause: Duration,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(2),
            fail_timeout: Duration::from_secs(5),
            leader_fail_timeout: Duration::from_millis(500),
            retry_pause: Duration::from_millis(30),
        }
    }
}

//! Who sets the timers of a kind.

/// Where the timers of a kind come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerSource {
    /// The service sets them.
    Service,
    /// The host sets one for the outcome of each request to this endpoint.
    Endpoint(&'static str),
    /// The host sets one for each webhook.
    Webhook {
        /// The name of the secret that verifies it.
        secret: &'static str,
        /// The headers that the service gets.
        headers: &'static [&'static str],
    },
}

//! What a sender needs of its node.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::Endpoints;
use crate::machine::{Command, OutsideCommand};
use crate::protocol::MAX_HTTP_HEADER_BYTES;
use crate::server::feed::Feed;
use crate::sys::clock::wall_clock_ms;
use crate::util::log_rate_limit::LogRateLimit;
use crate::util::text::shorten;

/// The pause after an entry was not applied.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(250);

/// Maximum size of the names of headers in a warning.
const MAX_LOGGED_NAME_BYTES: usize = 256;

/// Proposes an encoded command, and returns whether it was applied.
pub(crate) type Propose = Box<dyn Fn(Bytes) -> Pin<Box<dyn Future<Output = bool> + Send>> + Send + Sync>;

/// The leader of a cluster.
pub(crate) struct Leader {
    /// The name of its peer, by which the configuration knows the cluster.
    pub(super) name: String,
    pub(super) feed: Arc<Feed>,
    pub(super) endpoints: Endpoints,
    propose: Propose,
    warnings: Mutex<LogRateLimit<String>>,
}

impl Leader {
    pub(crate) fn new(name: String, feed: Arc<Feed>, endpoints: Endpoints, propose: Propose) -> Self {
        Self { name, feed, endpoints, propose, warnings: Mutex::default() }
    }

    /// Proposes a command until it is applied. Applying it twice must be harmless.
    pub(super) async fn commit(&self, command: OutsideCommand) {
        let command = Command::Outside { by: None, command: Box::new(command) }.encode();
        while !(self.propose)(command.clone()).await {
            tokio::time::sleep(PROPOSAL_PAUSE).await;
        }
    }

    /// Logs a failed attempt, unless there were many.
    pub(super) fn warn(&self, endpoint: &str, reason: &str) {
        if let Some(suppressed) = self.admit_warning(endpoint) {
            tracing::warn!(cluster = self.name, endpoint, reason, suppressed, "a call to an endpoint has failed");
        }
    }

    /// Logs the names of the headers that the handler of a request does not get.
    pub(super) fn warn_of_omitted_headers(&self, endpoint: &str, request: u64, names: &[String]) {
        if let Some(suppressed) = self.admit_warning(endpoint) {
            tracing::warn!(
                cluster = self.name,
                endpoint,
                request,
                omitted = shorten(&names.join(", "), MAX_LOGGED_NAME_BYTES),
                suppressed,
                "the headers of a response exceed {MAX_HTTP_HEADER_BYTES} bytes, so its handler lacks some"
            );
        }
    }

    fn admit_warning(&self, endpoint: &str) -> Option<u64> {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).admit(endpoint.to_owned(), wall_clock_ms())
    }
}

//! Sends the requests about events of a light session. All of them can be retried.

use std::sync::Mutex;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::LightSession;
use super::attempts::Attempts;
use super::error::{SessionError, invalid};
use crate::client::admin::outbound::NO_EVENTS;
use crate::client::connection::calls::explained;
use crate::client::connection::timeout::Timeout;
use crate::client::routing::retry::CallKind;
use crate::codec;
use crate::protocol::Reply;
use crate::protocol::extension::EventsRequest;

impl LightSession {
    /// Returns a session with the same cluster that prefers no leader, so that consumers spread over the peers.
    pub(in crate::client) fn for_any_peer(&self) -> Self {
        Self { client: self.client.clone(), peers: Mutex::new(self.selector()), ..*self }
    }

    /// Tries one peer after another. `request` gets the milliseconds for which the node may wait: up to `max_wait` at the
    /// first peer, and zero after a failure, since the next peer must first show that it is up to date.
    pub(crate) async fn ask_events<T: DeserializeOwned>(
        &self,
        request: impl Fn(u64) -> EventsRequest,
        max_wait: Duration,
    ) -> Result<T, SessionError> {
        let peer = self.choose_first(CallKind::Query)?;
        let first = if !max_wait.is_zero() && self.client.is_connected(peer.node()) {
            let timeout = Timeout { idle: self.options.attempt_timeout, total: self.options.request_timeout };
            let wait_ms = max_wait.as_millis().try_into().unwrap_or(u64::MAX);
            Some(self.client.call_events(&peer, request(wait_ms), timeout, max_wait).await)
        } else {
            None
        };

        let request = &request;
        let send =
            |peer, timeout| async move { self.client.call_events(&peer, request(0), timeout, Duration::ZERO).await };
        match Attempts::new(self, CallKind::Query, Instant::now()).run(peer, first, send).await {
            Ok(Reply::Answered { reply: Ok(reply) }) if let Ok(answer) = codec::decode_shared(&reply) => Ok(answer),
            Ok(_) => Err(invalid("the answer does not belong to the request; this is a bug in zraft".to_owned())),
            Err(SessionError::Failed(error)) => {
                Err(SessionError::Failed(explained(error, "a node of the cluster", NO_EVENTS)))
            }
            Err(error) => Err(error),
        }
    }
}

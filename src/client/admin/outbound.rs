//! Lists and changes what a cluster sends to endpoints.

use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::connection::calls::is_unknown_request;
use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::codec;
use crate::protocol::extension::{EventsRequest, ExtensionRequest};
use crate::protocol::pending_work::PendingWork;
use crate::protocol::{OutboundChange, OutboundStatus, Reply, Retry};
use crate::types::PeerId;

/// Completes the error message for nodes that predate these requests.
pub(in crate::client) const NO_EVENTS: &str = "knows no events and endpoints";

impl ClusterAdmin {
    /// Returns the pushes, and the pending requests whose IDs are above `after`. Like the other calls about endpoints, it needs
    /// an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn outbound(&self, after: u64, timeout: Duration) -> Result<OutboundStatus, MembershipError> {
        self.ask_about_outbound(EventsRequest::Status { after }, timeout).await
    }

    /// Changes what the cluster sends, through a log entry. The inner error says why nothing has changed.
    ///
    /// # Errors
    /// [`MembershipError`]. After an unknown outcome, [`outbound`](Self::outbound) shows whether the change was made.
    pub async fn change_outbound(
        &self,
        change: OutboundChange,
        timeout: Duration,
    ) -> Result<Result<(), String>, MembershipError> {
        self.ask_about_outbound(EventsRequest::Change(change), timeout).await
    }

    /// Makes the leader try again now. Returns whether anything was waiting.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn retry_outbound(&self, retry: Retry, timeout: Duration) -> Result<bool, MembershipError> {
        self.ask_about_outbound(EventsRequest::Retry(retry), timeout).await
    }

    /// Returns what an upgrade could lose. `None` if the leader has version 0.3.0 or older.
    pub(crate) async fn pending_work(&self, timeout: Duration) -> Result<Option<PendingWork>, MembershipError> {
        match self.ask_about_events(EventsRequest::PendingWork, timeout).await {
            Err(MembershipError::Failed(error)) if is_unknown_request(&error) => Ok(None),
            answer => answer.map(Some),
        }
    }

    async fn ask_about_outbound<T: DeserializeOwned>(
        &self,
        request: EventsRequest,
        timeout: Duration,
    ) -> Result<T, MembershipError> {
        self.ask_about_events(request, timeout).await.map_err(|error| error.explained(NO_EVENTS))
    }

    async fn ask_about_events<T: DeserializeOwned>(
        &self,
        request: EventsRequest,
        timeout: Duration,
    ) -> Result<T, MembershipError> {
        let is_change = matches!(request, EventsRequest::Change(_));
        let request = |peer: &PeerId, timeout_ms| ExtensionRequest::Events {
            peer: peer.name().to_owned(),
            principal: None,
            request: request.clone(),
            timeout_ms,
        };
        match self.ask_leader(request, timeout, is_change).await? {
            (_, Reply::Answered { reply: Ok(reply) }) if let Ok(answer) = codec::decode(&reply) => Ok(answer),
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }
}

//! Serves the requests of [`protocol::extension`](crate::protocol::extension).

mod events;
mod forced_write;
mod outbound_changes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::access::Claims;
use crate::codec;
use crate::protocol::extension::{EventsRequest, ExtensionReply, ExtensionRequest, WireReply};
use crate::protocol::fleet::FleetRequest;
use crate::protocol::location::Location;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::clients::{client_behind, refuse};
use crate::server::node::rpc::quota::Quota;
use crate::transport::{FrameError, FrameReader, FrameWriter, Role};

/// What a request that waits for a new location is charged, in bytes.
const WAITING_BYTES: usize = 2 << 10;

impl Listener {
    pub(super) async fn serve_extension(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        mut request: ExtensionRequest,
        (mut reader, mut writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        let (identity, quota, claims) = match &mut request {
            ExtensionRequest::Events { principal: principal @ Some(_), .. } => {
                let (client, claims) = principal.take().unwrap_or_default();
                match client_behind(identity, &client, &claims) {
                    Ok(client) => (client.clone(), self.quotas.of(&client), claims),
                    Err(error) => return refuse(writer, error).await,
                }
            }
            ExtensionRequest::Ping { on_behalf_of: Some(client), .. } => {
                match client_behind(identity, client, &Claims::default()) {
                    Ok(client) => (client.clone(), self.quotas.of(&client), Claims::default()),
                    Err(error) => return refuse(writer, error).await,
                }
            }
            _ => (identity.clone(), Arc::clone(quota), Claims::default()),
        };

        // A shutdown does not wait for what can be retried: those clients ask another node.
        let is_retryable = matches!(
            request,
            ExtensionRequest::Locate { .. }
                | ExtensionRequest::Survey(_)
                | ExtensionRequest::Deletions { .. }
                | ExtensionRequest::Ping { .. }
                | ExtensionRequest::Archive { .. }
                | ExtensionRequest::BeginErasure { .. }
                | ExtensionRequest::TrimLog { .. }
                | ExtensionRequest::Events { request: EventsRequest::Read(_) | EventsRequest::Streams, .. }
                | ExtensionRequest::Fleet(
                    FleetRequest::Poll(_)
                        | FleetRequest::ExtendedPoll { .. }
                        | FleetRequest::Nodes
                        | FleetRequest::Find { .. }
                        | FleetRequest::Admission { .. }
                )
        );
        let _drain_guard = (!is_retryable).then(|| self.drain.request());
        let answer = tokio::select! {
            // A ping counts even if its client no longer waits for the answer.
            biased;
            answer = self.answer_extension((&identity, &quota), claims, request, &mut reader) => answer,
            () = writer.abandoned(), if is_retryable => return Ok(()),
        };

        let mut parts = match answer.unwrap_or_else(|error| WireReply::Public(Reply::Failed(error))) {
            WireReply::Public(reply) => reply.into_parts(),
            reply => [reply.encode().into(), Bytes::new()],
        };
        let mut charge = quota.bytes().charge();
        // The reply to a change must not become an error that says that nothing has changed.
        if !charge.add(parts.iter().map(Bytes::len).sum()) && is_retryable {
            parts = Reply::Failed(RequestError::Overloaded).into_parts();
        }
        writer.write_parts(parts).await?;
        writer.finish();
        Ok(())
    }

    async fn answer_extension(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        claims: Claims,
        request: ExtensionRequest,
        reader: &mut FrameReader,
    ) -> Result<WireReply, RequestError> {
        let denied = || Err(RequestError::PermissionDenied { identity: identity.to_string() });
        match request {
            ExtensionRequest::Locate { peer, known, wait_ms } => {
                // Every client of an identity has one of these waiting, so they must not use up its requests.
                let mut charge = quota.bytes().charge();
                if !charge.add(WAITING_BYTES) {
                    return Err(RequestError::Overloaded);
                }
                let wait = Duration::from_millis(wait_ms.min(MAX_REQUEST_TIMEOUT_MS));
                let own = self.locate(&peer, known, wait).await?;
                // Nodes ask what is here, and have a fleet of their own for the rest.
                let location = if identity.is_node() { own } else { self.locate_in_fleet(&peer, own).await? };
                Ok(WireReply::Extension(ExtensionReply::Location(location)))
            }
            ExtensionRequest::Fleet(request) => {
                // A node has a request waiting for each cluster that its callers use, which the connection's streams limit.
                let _permit =
                    (!identity.is_node()).then(|| quota.permit().ok_or(RequestError::Overloaded)).transpose()?;
                Box::pin(self.answer_fleet(identity, request, reader)).await
            }
            ExtensionRequest::Deletions { .. } if !identity.is_node() => denied(),
            ExtensionRequest::Deletions { new, digest } => {
                Ok(WireReply::Extension(self.coordinator.deletions.answer(new, digest).await))
            }
            ExtensionRequest::DeleteLeftovers { .. } if !identity.is_admin() => denied(),
            ExtensionRequest::DeleteLeftovers { peer } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                let clusters = Box::pin(self.coordinator.delete_leftovers(&peer)).await?;
                Ok(WireReply::Extension(ExtensionReply::LeftoversDeleted(clusters)))
            }
            ExtensionRequest::ReviewArchives(_) if !identity.is_admin() && !identity.is_node() => denied(),
            ExtensionRequest::ReviewArchives(review) => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                let problems = self.coordinator.review_archives(review).await;
                Ok(WireReply::Extension(ExtensionReply::ArchiveProblems(problems)))
            }
            ExtensionRequest::Survey(survey) => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.events
                    .ask(|reply| ClientEvent::Survey { survey: Box::new(survey), reply })
                    .await
                    .map(ExtensionReply::Survey)
                    .map(WireReply::Extension)
            }
            ExtensionRequest::Events { peer, request, timeout_ms, .. } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.answer_events((identity, claims), peer, request, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::Ping { ping, .. } => {
                // Like pings on the session's stream, it needs no permit: at most one for each session waits.
                let event =
                    |reply| ClientEvent::PingSession { ping: Box::new(ping), identity: identity.to_string(), reply };
                let fired = self.events.ask(event).await.map_err(|_| RequestError::NotYourSession)?;
                Ok(WireReply::Public(Reply::Answered { reply: Ok(codec::encode(&fired).into()) }))
            }
            ExtensionRequest::Import { .. } if identity.is_node() => denied(),
            ExtensionRequest::Import { peer, batch, timeout_ms } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.import(peer, identity.client(), batch, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::LastId { peer, timeout_ms } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.last_id(identity, peer, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::Restore { .. } if !identity.is_admin() => denied(),
            ExtensionRequest::Restore { peers, changes } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.restore(peers, changes, reader).await.unwrap_or(Err(RequestError::Unknown)).map(WireReply::Public)
            }
            ExtensionRequest::UpgradeFrom { .. } if !identity.is_admin() => denied(),
            ExtensionRequest::UpgradeFrom { peer, from, upgrade, timeout_ms } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                let upgrading = self.upgrade(peer, Some(from), upgrade, timeout_ms.min(MAX_REQUEST_TIMEOUT_MS), reader);
                Box::pin(upgrading).await.unwrap_or(Err(RequestError::Unknown)).map(WireReply::Public)
            }
            ExtensionRequest::ForcedWrite { .. } if !identity.is_admin() => denied(),
            ExtensionRequest::ForcedWrite { peer, id, data, timeout_ms } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.force_write(identity, peer, id, data, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::RotateSeed { .. } if identity.is_node() => denied(),
            ExtensionRequest::RotateSeed { peer, timeout_ms } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.rotate_seed(peer, identity.client(), timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::BeginErasure { .. } | ExtensionRequest::TrimLog { .. } if identity.is_node() => denied(),
            ExtensionRequest::BeginErasure { peer, timeout_ms } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.begin_erasure(peer, identity.client(), timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::TrimLog { peer, cluster, index } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                let progress = self.trim_log(&peer, cluster, identity.client(), index).await?;
                Ok(WireReply::Extension(ExtensionReply::Trim(progress)))
            }
            ExtensionRequest::Archive { peer, request } => {
                let _permit = quota.permit().ok_or(RequestError::Overloaded)?;
                self.archive(identity, peer, request).await.map(ExtensionReply::Archive).map(WireReply::Extension)
            }
        }
    }

    /// Returns a location as soon as it differs from the `known` one, or after `wait`.
    async fn locate(
        &self,
        peer: &str,
        mut known: Option<Box<Location>>,
        wait: Duration,
    ) -> Result<Option<Location>, RequestError> {
        let deadline = tokio::time::Instant::now() + wait;
        loop {
            let (location, changes) =
                self.events.ask(|reply| ClientEvent::Locate { peer: peer.to_owned(), reply }).await?;
            let is_known = location.as_ref().zip(known.as_ref()).is_some_and(|(now, known)| now.is_equivalent(known));
            let Some(mut changes) = changes.filter(|_| is_known) else { return Ok(location) };

            // The client's copy can be padded far beyond what the wait is charged.
            known = location.clone().map(Box::new);
            // The receiver also wakes when the peer is removed.
            if tokio::time::timeout_at(deadline, changes.changed()).await.is_err() {
                return Ok(location);
            }
        }
    }
}

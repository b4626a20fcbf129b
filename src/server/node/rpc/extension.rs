//! Serves the requests of [`protocol::extension`](crate::protocol::extension).

mod events;
mod forced_write;
mod outbound_changes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::access::Claims;
use crate::codec;
use crate::protocol::extension::{ExtensionReply, ExtensionRequest, WireReply};
use crate::protocol::location::Location;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::coordinator::RestoreOrder;
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::administration::to_json;
use crate::server::node::rpc::backups::restore_with;
use crate::server::node::rpc::clients::{client_behind, refuse};
use crate::server::node::rpc::quota::Quota;
use crate::transport::{FrameError, FrameReader, FrameWriter, Role};
use crate::util::task;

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

        let policy = request.policy();
        let _drain_guard = if policy.is_retryable() { None } else { Some(self.drain.request()) };
        let answering = async {
            // Every role may learn that this node is in no fleet.
            if matches!(request, ExtensionRequest::Fleet(_)) {
                self.require_fleet()?;
            }
            let _held = policy.admit(&identity, &quota)?;
            self.answer_extension(&identity, claims, request, &mut reader).await
        };
        let answer = tokio::select! {
            // A ping counts even if its client no longer waits for the answer.
            biased;
            answer = answering => answer,
            () = writer.abandoned(), if policy.is_cancellable() => return Ok(()),
        };

        let mut parts = match answer.unwrap_or_else(|error| WireReply::Public(Reply::Failed(error))) {
            WireReply::Public(reply) => reply.into_parts(),
            reply => [reply.encode().into(), Bytes::new()],
        };
        let mut charge = quota.bytes().charge();
        // The reply to a change must not become an error that says that nothing has changed.
        if !charge.add(parts.iter().map(Bytes::len).sum()) && policy.is_retryable() {
            parts = Reply::Failed(RequestError::Overloaded).into_parts();
        }
        writer.write_parts(parts).await?;
        writer.finish();
        Ok(())
    }

    /// Executes a request that its policy has admitted.
    async fn answer_extension(
        &self,
        identity: &Role,
        claims: Claims,
        request: ExtensionRequest,
        reader: &mut FrameReader,
    ) -> Result<WireReply, RequestError> {
        match request {
            ExtensionRequest::Locate { peer, known, wait_ms } => {
                let wait = Duration::from_millis(wait_ms.min(MAX_REQUEST_TIMEOUT_MS));
                let own = self.locate(&peer, known, wait).await?;
                // Nodes ask what is here, and have a fleet of their own for the rest.
                let location = if identity.is_node() { own } else { self.locate_in_fleet(&peer, own).await? };
                Ok(WireReply::Extension(ExtensionReply::Location(location)))
            }
            ExtensionRequest::Fleet(request) => task::boxed(self.answer_fleet(identity, request, reader)).await,
            ExtensionRequest::Deletions { new, digest } => {
                Ok(WireReply::Extension(self.coordinator.deletions.answer(new, digest).await))
            }
            ExtensionRequest::DeleteLeftovers { peer } => {
                let clusters = task::boxed(self.coordinator.delete_leftovers(&peer)).await?;
                Ok(WireReply::Extension(ExtensionReply::LeftoversDeleted(clusters)))
            }
            ExtensionRequest::ReviewArchives(review) => {
                let problems = self.coordinator.review_archives(review).await;
                Ok(WireReply::Extension(ExtensionReply::ArchiveProblems(problems)))
            }
            ExtensionRequest::Survey(survey) => {
                let answer = self.events.ask(|reply| ClientEvent::Survey { survey: Box::new(survey), reply }).await?;
                Ok(WireReply::Extension(ExtensionReply::Survey(answer)))
            }
            ExtensionRequest::Events { peer, request, timeout_ms, .. } => {
                self.answer_events((identity, claims), peer, request, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::Ping { ping, .. } => {
                let event =
                    |reply| ClientEvent::PingSession { ping: Box::new(ping), identity: identity.to_string(), reply };
                let fired = self.events.ask(event).await.map_err(|_| RequestError::NotYourSession)?;
                Ok(WireReply::Public(Reply::Answered { reply: Ok(codec::encode(&fired).into()) }))
            }
            ExtensionRequest::Import { peer, batch, timeout_ms } => {
                self.import(peer, identity.client(), batch, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::LastId { peer, timeout_ms } => {
                self.last_id(identity, peer, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::Restore { peers, changes } => {
                self.restore(peers, changes, reader).await.unwrap_or(Err(RequestError::Unknown)).map(WireReply::Public)
            }
            ExtensionRequest::UpgradeFrom { peer, from, upgrade, timeout_ms } => {
                let upgrading = self.upgrade(peer, Some(from), upgrade, timeout_ms, reader);
                task::boxed(upgrading).await.unwrap_or(Err(RequestError::Unknown)).map(WireReply::Public)
            }
            ExtensionRequest::TryUpgrade { peer, upgrade, timeout_ms } => {
                let mut trial = task::boxed(self.try_upgrade(peer, upgrade, timeout_ms, reader)).await?;
                // Clients before version 0.6.0 show no other list.
                trial
                    .warnings
                    .extend(trial.breaking.iter().flatten().map(|call| format!("it breaks clients of {call}")));
                Ok(WireReply::Public(Reply::Answered { reply: Ok(codec::encode(&trial).into()) }))
            }
            ExtensionRequest::TryUpgradeAndCalls { peer, upgrade, timeout_ms } => {
                let trial = task::boxed(self.try_upgrade(peer, upgrade, timeout_ms, reader)).await?;
                Ok(WireReply::Public(Reply::Answered { reply: Ok(codec::encode(&(&trial, &trial.breaking)).into()) }))
            }
            ExtensionRequest::SampledQueries { peer, cluster } => {
                let Role::Node(from) = identity else { unreachable!("its policy admits only nodes") };
                Ok(WireReply::Extension(self.coordinator.sampled_queries(peer, cluster, from.clone()).await))
            }
            ExtensionRequest::Component { peer, offset, timeout_ms } => {
                self.component_part(identity, peer, offset, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::ForcedWrite { peer, id, data, timeout_ms } => {
                self.force_write(identity, peer, id, data, timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::RotateSeed { peer, timeout_ms } => {
                task::boxed(self.rotate_seed(peer, identity.client(), timeout_ms)).await.map(WireReply::Public)
            }
            ExtensionRequest::RotateSeedOnly { peer, timeout_ms } => {
                self.set_seed(peer, identity.client(), timeout_ms).await.map(WireReply::Public)
            }
            ExtensionRequest::HandOver { peer, steps, timeout_ms } => {
                let handing_over = self.hand_over_on_request(peer, identity.client(), steps, timeout_ms);
                task::boxed(handing_over).await.map(WireReply::Public)
            }
            ExtensionRequest::RestoreWithOptions { peers, changes, skips_silent, keeps_instance } => {
                let coordinator =
                    if skips_silent { self.coordinator.skipping_silent() } else { self.coordinator.clone() };
                let restored = restore_with(coordinator, RestoreOrder { peers, changes, keeps_instance }, reader).await;
                let report = restored.unwrap_or(Err(RequestError::Unknown))?;
                Ok(WireReply::Public(Reply::Answered { reply: Ok(to_json(&report)) }))
            }
            ExtensionRequest::BeginErasure { peer, timeout_ms } => {
                task::boxed(self.begin_erasure(peer, identity.client(), timeout_ms)).await.map(WireReply::Public)
            }
            ExtensionRequest::TrimLog { peer, cluster, index } => {
                let progress = self.trim_log(&peer, cluster, identity.client(), index).await?;
                Ok(WireReply::Extension(ExtensionReply::Trim(progress)))
            }
            ExtensionRequest::Archive { peer, request } => {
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

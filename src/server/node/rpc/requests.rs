//! Serves client requests that have a stream of their own: status and administration. Reads, writes and sessions share
//! a [multiplexed stream](super::multiplexed).
//!
//! A change to a cluster runs in a separate task, so that it completes even if the client disconnects.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::SemaphorePermit;

use crate::access::AccessRefusal;
use crate::feature_level::FeatureLevel;
use crate::protocol::{
    CreateCluster, MAX_COMPONENT_BYTES, MAX_MIGRATION_BYTES, MAX_REQUEST_TIMEOUT_MS, PeerStatus, Reply, Request,
    RequestError, RunCanary, UpgradeCluster, UpgradeStatus, UpgradeTrial,
};
use crate::server::node::messages::event::{ClientEvent, CoordinatorEvent, HostRead, SetAccess};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::{MAX_HAND_OVER_TIMEOUT_MS, invalid};
use crate::transport::{FrameError, FrameReader, Role};
use crate::types::{Digest, HashChain};
use crate::util::task;

/// How long a client may take to upload a component.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a leader may take to confirm its leadership before a client may delete the cluster, in milliseconds.
const AUTHORIZE_TIMEOUT_MS: u64 = 5_000;

impl Listener {
    /// Executes a request that its policy has admitted. A component can follow it on `reader`. An error means that the
    /// stream has failed.
    pub(super) async fn answer(
        &self,
        identity: &Role,
        request: Request,
        reader: &mut FrameReader,
    ) -> Result<Reply, FrameError> {
        let answer = match request {
            Request::Create(create) => self.create(create, reader).await?,
            Request::Restore { peers } => self.restore(peers, Vec::new(), reader).await?,
            Request::Upgrade { peer, upgrade, timeout_ms } => {
                self.upgrade(peer, None, upgrade, timeout_ms, reader).await?
            }
            Request::Canary { peer, canary } => self.canary(peer, canary, reader).await?,
            request => self.answer_without_upload(identity, request).await,
        };
        Ok(answer.unwrap_or_else(Reply::Failed))
    }

    /// Executes a request that its policy has admitted, and that has no upload.
    pub(super) async fn answer_without_upload(&self, identity: &Role, request: Request) -> Result<Reply, RequestError> {
        let client = identity.client();
        match request {
            Request::Status => {
                let mut status = self.events.ask(|reply| ClientEvent::Status { reply }).await?;
                if client.is_some() {
                    status.peers.iter_mut().for_each(withhold_secrets);
                }
                Ok(Reply::Status(status))
            }
            Request::Report => {
                let mut report = self.events.ask(|reply| ClientEvent::Report { reply }).await?;
                if !identity.is_admin() {
                    // A tenant must not learn the endpoints of others.
                    report.resources = None;
                    report.used_resources.clear();
                }
                if identity.client().is_some() {
                    // Nor their names.
                    report.warnings.retain(|warning| !warning.starts_with(crate::transport::CLIENT_WARNING));
                }
                let mut report = serde_json::json!(report);
                // The console of another node shows these too. Clients have no use for them.
                if identity.is_node() {
                    report["load"] = serde_json::json!(self.recent.load());
                    report["events"] = serde_json::json!(self.recent.events());
                }
                Ok(Reply::Report(report.to_string()))
            }
            Request::Members { peer } => {
                let members = self.events.ask(|reply| CoordinatorEvent::Members { peer, reply }).await;
                members.and_then(|members| members).map(Reply::Members)
            }
            Request::Access { peer, timeout_ms } => {
                let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
                self.events.read(peer, client, HostRead::Access, timeout_ms).await
            }
            Request::SetAccess { peer, expected, list, timeout_ms } => match list.check() {
                // The machine would refuse the list too, but only after it was appended to the log.
                Err(error) => Err(RequestError::AccessNotSet(AccessRefusal::Invalid(error))),
                Ok(()) => {
                    let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
                    let set = SetAccess { by: client, expected, list };
                    self.events.ask(|reply| ClientEvent::SetAccess { peer, set, timeout_ms, reply: reply.into() }).await
                }
            },
            Request::Settings { peer, changes, timeout_ms } => self.settings(peer, client, changes, timeout_ms).await,
            Request::Timers { peer, page, timeout_ms } => self.timers(peer, client, page, timeout_ms).await,
            Request::ChangeTimer { peer, name, action, timeout_ms } => {
                self.change_timer(peer, client, (name, action), timeout_ms).await
            }
            Request::WriteData { peer, write, timeout_ms } => self.write_data(peer, client, write, timeout_ms).await,
            Request::ChangeMembers { peer, change, timeout_ms } => {
                let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
                self.require_admin_access(peer.clone(), client, timeout_ms).await?;

                let timeout = Duration::from_millis(timeout_ms);
                let coordinator = self.coordinator.clone();
                let identity = identity.clone();
                let changing =
                    task::spawn(async move { coordinator.change_members(&identity, peer, change, timeout).await });
                let changed = changing.await.unwrap_or(Err(RequestError::Stopping));
                changed.map(|()| Reply::MembersChanged)
            }
            Request::Delete { peer, is_forced } => {
                if !is_forced {
                    // Before the check of access, which would redirect the client of a former member to the live cluster.
                    self.coordinator.confirm_follower(&peer).await?;
                    self.require_admin_access(peer.clone(), client, AUTHORIZE_TIMEOUT_MS).await?;
                }

                let coordinator = self.coordinator.clone();
                let deleting = task::spawn(async move { coordinator.delete(peer, is_forced).await });
                deleting.await.unwrap_or(Err(RequestError::Stopping)).map(|()| Reply::Deleted)
            }
            Request::Transfer { peer, to, timeout_ms } => {
                let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
                self.require_admin_access(peer.clone(), client, timeout_ms).await?;

                let transferred =
                    self.events.ask(|reply| CoordinatorEvent::TransferLeadership { peer, to, timeout_ms, reply }).await;
                let leader = transferred??;
                self.pin_leader(&leader).await;
                Ok(Reply::Transferred { leader })
            }
            Request::Create(_) | Request::Upgrade { .. } | Request::Canary { .. } => {
                Err(invalid("a component must follow this request on its stream".to_owned()))
            }
            Request::Write { .. } | Request::WriteOnce { .. } | Request::Query { .. } | Request::Session { .. } => {
                Err(invalid("reads, writes and sessions need a multiplexed stream".to_owned()))
            }
            Request::Restore { .. } => Err(invalid("a backup must follow this request on its stream".to_owned())),
            Request::Signatures { peer, function, timeout_ms } => {
                self.signatures(identity, peer, function, timeout_ms).await
            }
            Request::Logs { peer, scope, after, wait_ms } => self.logs(peer, client, scope, after, wait_ms).await,
            Request::Interface { peer } => self.interface(identity, peer).await,
            Request::Numbered
            | Request::Backup { .. }
            | Request::ReadData { .. }
            | Request::Live { .. }
            | Request::OnBehalfOf { .. }
            | Request::WithClaims { .. } => Err(invalid("a stream must begin with this request".to_owned())),
        }
    }

    /// Checks that a cluster's access list names a client as an admin. `client` is `None` for the other roles.
    async fn require_admin_access(
        &self,
        peer: String,
        client: Option<String>,
        timeout_ms: u64,
    ) -> Result<(), RequestError> {
        if client.is_none() {
            return Ok(());
        }
        match self.events.read(peer, client, HostRead::Access, timeout_ms).await? {
            Reply::Failed(error) => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) async fn create(
        &self,
        create: CreateCluster,
        reader: &mut FrameReader,
    ) -> Result<Result<Reply, RequestError>, FrameError> {
        let (_slot, component) = match self.upload(create.component_size_bytes, reader).await? {
            Ok(uploaded) => uploaded,
            Err(error) => return Ok(Err(error)),
        };
        let coordinator = self.coordinator.clone();
        let creation = task::spawn(async move { coordinator.create(create, component).await });
        let created = creation.await.unwrap_or(Err(RequestError::Stopping));
        Ok(created.map(|cluster| Reply::Created { cluster }))
    }

    /// Upgrades a cluster, which must run the component `from` if that is set. If the peer is not the leader, the client
    /// learns that before it uploads the component.
    pub(super) async fn upgrade(
        &self,
        peer: String,
        from: Option<Digest>,
        upgrade: UpgradeCluster,
        timeout_ms: u64,
        reader: &mut FrameReader,
    ) -> Result<Result<Reply, RequestError>, FrameError> {
        if let Err(error) = check_migration(&upgrade) {
            return Ok(Err(error));
        }
        let timeout_ms = timeout_ms.min(MAX_HAND_OVER_TIMEOUT_MS);
        let plan = match self.coordinator.plan_upgrade(&peer, timeout_ms).await {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        // The entry names the component of the plan, so replicas refuse it after any later upgrade.
        if let Some(Err(error)) = from.map(|from| upgrade.check_from(from, plan.genesis.component)) {
            return Ok(Err(error));
        }
        let (_slot, component) = match self.upload(upgrade.component_size_bytes, reader).await? {
            Ok(uploaded) => uploaded,
            Err(error) => return Ok(Err(error)),
        };
        let coordinator = self.coordinator.clone();
        let upgrading = task::spawn(async move { coordinator.upgrade(plan, upgrade, component, timeout_ms).await });
        Ok(upgrading.await.unwrap_or(Err(RequestError::Stopping)))
    }

    /// Tries an upgrade on a copy of the state.
    pub(super) async fn try_upgrade(
        &self,
        peer: String,
        upgrade: UpgradeCluster,
        timeout_ms: u64,
        reader: &mut FrameReader,
    ) -> Result<UpgradeTrial, RequestError> {
        check_migration(&upgrade)?;
        let plan = self.coordinator.plan_upgrade(&peer, timeout_ms.min(MAX_REQUEST_TIMEOUT_MS)).await?;
        let uploaded = self.upload(upgrade.component_size_bytes, reader).await;
        let (_slot, component) = uploaded.map_err(|_| RequestError::Unknown)??;

        self.coordinator.try_upgrade(plan, upgrade, component).await
    }

    /// Runs a canary. If the canary is refused, the client learns that before it uploads the component.
    async fn canary(
        &self,
        peer: String,
        canary: RunCanary,
        reader: &mut FrameReader,
    ) -> Result<Result<Reply, RequestError>, FrameError> {
        if let Err(error) = check_migration(&canary.upgrade) {
            return Ok(Err(error));
        }
        let plan = match self.coordinator.plan_canary(&peer).await {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        let component = match self.upload(canary.upgrade.component_size_bytes, reader).await? {
            // Release the slot before the canary runs.
            Ok((_slot, component)) => component,
            Err(error) => return Ok(Err(error)),
        };
        Ok(self.coordinator.run_canary(plan, canary, component).await.map(Reply::Canary))
    }

    /// Reads the component that follows a request. The caller must hold the slot for as long as the component is in
    /// memory.
    async fn upload(
        &self,
        size_bytes: u64,
        reader: &mut FrameReader,
    ) -> Result<Result<(SemaphorePermit<'_>, Bytes), RequestError>, FrameError> {
        if size_bytes > MAX_COMPONENT_BYTES {
            return Ok(Err(invalid(format!("a component has at most {MAX_COMPONENT_BYTES} bytes"))));
        }
        let slot = self.client_upload_slots.acquire().await.expect("the semaphore is never closed");
        let Ok(upload) = tokio::time::timeout(UPLOAD_TIMEOUT, read_component(reader, size_bytes)).await else {
            return Ok(Err(invalid(format!("the component did not arrive within {} s", UPLOAD_TIMEOUT.as_secs()))));
        };
        let Some(component) = upload? else {
            return Ok(Err(invalid("the component's bytes ended early".to_owned())));
        };
        Ok(Ok((slot, component)))
    }
}

/// Removes from a status what could reveal a cluster's data to a client without an admin certificate.
fn withhold_secrets(peer: &mut PeerStatus) {
    peer.upgrade.iter_mut().for_each(UpgradeStatus::withhold_reason);

    // Two links of the chain would confirm a guess of what a command wrote, such as a short random code. Their digests
    // do not, because the seed makes the links secret. Below its level, older nodes must show the same values.
    if peer.level >= FeatureLevel::SECRET_SEED {
        let Digest(digest) = Digest::of(&peer.chain.0.to_le_bytes());
        peer.chain = HashChain(u128::from_le_bytes(std::array::from_fn(|at| digest[at])));
    }
}

/// Reads the bytes of a component. Returns `None` if the stream ends early.
async fn read_component(reader: &mut FrameReader, size_bytes: u64) -> Result<Option<Bytes>, FrameError> {
    let mut component = BytesMut::new();
    while (component.len() as u64) < size_bytes {
        let Some(chunk) = reader.next().await? else { return Ok(None) };
        // Uploads are limited by their slots, not by the quota.
        reader.dealt_with();
        component.extend_from_slice(&chunk);
    }
    Ok(Some(component.freeze()))
}

fn check_migration(upgrade: &UpgradeCluster) -> Result<(), RequestError> {
    match &upgrade.migration {
        Some(migration) if migration.len() > MAX_MIGRATION_BYTES => {
            Err(invalid(format!("the migration data for the new backend has more than {MAX_MIGRATION_BYTES} bytes")))
        }
        _ => Ok(()),
    }
}

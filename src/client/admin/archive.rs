//! Waits for the archive of a cluster, and asks for bases.

use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::routing::retry::CallKind;
use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::protocol::ArchiveStatus;
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::extension::{ExtensionReply, ExtensionRequest};
use crate::settings::TargetName;
use crate::transport::Backoff;
use crate::types::{Index, NodeAddr, PeerId};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a request about an archive has failed. It is always safe to retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveRequestError {
    /// The archive is off.
    #[error("the cluster has no archive")]
    Off,
    /// The node cannot use the target, for this reason.
    #[error("{0}")]
    Target(String),
    /// The time is up. The uploads continue.
    #[error("the target has not finished in time")]
    Timeout,
    /// This node is older than version 0.3.0.
    #[error("{0} runs a version of zraft that cannot check archives or take a base on request: upgrade the node first")]
    Unsupported(NodeAddr),
    /// The cluster cannot be reached, or has refused the request.
    #[error(transparent)]
    Cluster(#[from] MembershipError),
}

impl ClusterAdmin {
    /// Waits until every write that was acknowledged before can be restored from the cluster's archive. The leader
    /// uploads at once, and looks for the latest base and the segments after it in the target. If any are lost, it takes
    /// a new base. Needs an admin certificate, or admin access to the cluster, like all calls about archives.
    ///
    /// # Errors
    /// [`ArchiveRequestError`]. A brief outage of the target is none.
    pub async fn sync_archive(&self, timeout: Duration) -> Result<ArchiveStatus, ArchiveRequestError> {
        self.archive_status_after(ArchiveRequest::Sync, timeout).await
    }

    /// Adds a base to the cluster's archive, and waits for it. Later moments then depend on no earlier object.
    ///
    /// # Errors
    /// [`ArchiveRequestError`].
    pub async fn take_archive_base(&self, timeout: Duration) -> Result<ArchiveStatus, ArchiveRequestError> {
        self.archive_status_after(ArchiveRequest::Base, timeout).await
    }

    /// Has the leader upload the entries that the archive lacks, without waiting for the interval. Unlike
    /// [`sync_archive`](Self::sync_archive), this trusts earlier uploads, and ends at the first failure.
    ///
    /// # Errors
    /// [`ArchiveRequestError`].
    pub async fn flush_archive(&self, timeout: Duration) -> Result<(), ArchiveRequestError> {
        self.ask_archiver(ArchiveRequest::Flush, Instant::now() + timeout).await.map(drop)
    }

    /// Returns the moments that the cluster's archive in `target` would lose with this retention, in milliseconds since
    /// the Unix epoch. Call it before you [shorten the retention](crate::settings::Setting::ArchiveRetentionMs).
    ///
    /// # Errors
    /// [`ArchiveRequestError`].
    pub async fn expiring_moments(
        &self,
        target: TargetName,
        retention_ms: u64,
        timeout: Duration,
    ) -> Result<Option<Range<u64>>, ArchiveRequestError> {
        match self.ask_archiver(ArchiveRequest::Expiring { target, retention_ms }, Instant::now() + timeout).await? {
            (_, ArchiveAnswer::Expiring(moments)) => Ok(moments),
            (leader, _) => Err(MembershipError::Call(CallError::Mismatched { node: leader.node().clone() }).into()),
        }
    }

    /// Checks that a member could continue the archive as the leader: its node sees the [`base`](ArchiveStatus::base),
    /// and can write beside it.
    ///
    /// # Errors
    /// [`ArchiveRequestError::Target`] if it could not.
    pub async fn probe_archive(
        &self,
        peer: &PeerId,
        base: Index,
        timeout: Duration,
    ) -> Result<(), ArchiveRequestError> {
        self.ask_about_archive(peer, ArchiveRequest::Probe { base }, timeout).await.map(drop)
    }

    async fn archive_status_after(
        &self,
        mut request: ArchiveRequest,
        timeout: Duration,
    ) -> Result<ArchiveStatus, ArchiveRequestError> {
        let deadline = Instant::now() + timeout;
        loop {
            let (leader, _) = self.ask_archiver(request, deadline).await?;
            let mut report = self.client.report(leader.node()).await.map_err(MembershipError::Call)?;
            if let Some(status) = report.archives.remove(leader.name()).filter(|status| status.base.is_some()) {
                return Ok(status);
            }
            // The leader has changed since its answer.
            request = ArchiveRequest::Sync;
        }
    }

    /// Sends a request to the leader, and again to its successor if it is replaced meanwhile.
    pub(super) async fn ask_archiver(
        &self,
        request: ArchiveRequest,
        deadline: Instant,
    ) -> Result<(PeerId, ArchiveAnswer), ArchiveRequestError> {
        let time_left = || deadline.saturating_duration_since(Instant::now());
        loop {
            let leader = self.get_conf(time_left()).await?.leader;
            match self.ask_about_archive(&leader, request, time_left()).await {
                Err(ArchiveRequestError::Cluster(error))
                    if !error.next_step(CallKind::IdempotentChange).is_final() && time_left() > 2 * RETRY_PAUSE =>
                {
                    sleep(Backoff::constant(RETRY_PAUSE).next_pause()).await;
                }
                answer => return Ok((leader, answer?)),
            }
        }
    }

    pub(super) async fn ask_about_archive(
        &self,
        peer: &PeerId,
        request: ArchiveRequest,
        timeout: Duration,
    ) -> Result<ArchiveAnswer, ArchiveRequestError> {
        let request = ExtensionRequest::Archive { peer: peer.name().to_owned(), request };
        match self.client.call_extension(peer.node(), request, timeout).await {
            Ok(Some(ExtensionReply::Archive(ArchiveAnswer::Off))) => Err(ArchiveRequestError::Off),
            Ok(Some(ExtensionReply::Archive(ArchiveAnswer::Failed(reason)))) => {
                Err(ArchiveRequestError::Target(reason))
            }
            Ok(Some(ExtensionReply::Archive(answer))) => Ok(answer),
            Ok(Some(_)) => Err(MembershipError::Call(CallError::Mismatched { node: peer.node().clone() }).into()),
            Ok(None) => Err(ArchiveRequestError::Unsupported(peer.node().clone())),
            Err(CallError::Timeout { .. }) => Err(ArchiveRequestError::Timeout),
            Err(CallError::Absent(error)) => Err(MembershipError::Failed(error).into()),
            Err(error) => Err(MembershipError::Call(error).into()),
        }
    }
}

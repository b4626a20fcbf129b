//! Backups: streams of bytes that a node sends or receives.

mod component;

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;

use crate::client::admin::cluster_admin::attempts::Download;
use crate::client::connection::calls::{BODY_CHUNK_BYTES, explained};
use crate::client::connection::exchange::Exchange;
use crate::client::{CallError, Client, ClusterAdmin, CreateError, SessionError};
use crate::protocol::extension::{ExtensionRequest, WireRequest};
use crate::protocol::fleet::FleetRequest;
use crate::protocol::hand_over::RestoreReport;
use crate::protocol::{HandOver, Reply, Request};
use crate::settings::Setting;
use crate::transport::FrameError;
use crate::types::{ClusterId, PeerId};

/// Completes the error message for nodes that predate backups.
const NO_BACKUPS: &str = "has no backups";

/// A backup that a node sends.
pub struct BackupDownload {
    exchange: Exchange,
    /// Whether the node has aborted the backup. Its next frame is the reason.
    is_aborted: bool,
}

/// A backup from which a node creates a cluster.
pub struct BackupUpload {
    exchange: Exchange,
    /// This type was released as unwind-safe. Only `finish` uses the client, and it consumes the upload.
    client: AssertUnwindSafe<Client>,
    peers: Vec<PeerId>,
    /// What a node lacks if it does not know the request.
    lack: &'static str,
}

impl ClusterAdmin {
    /// Starts a backup of a whole cluster: its state, sessions, access list, settings and component. The backup
    /// includes every write that was acknowledged before this call. Needs an admin certificate, or admin access to the
    /// cluster. The node must start within `timeout`.
    ///
    /// The first peer that answers promptly takes it. Name only followers to spare the leader, which is usually busier.
    ///
    /// # Errors
    /// [`SessionError::Call`] or [`SessionError::Timeout`] if no peer answers, [`SessionError::Failed`] if the cluster
    /// refuses to take a backup.
    pub async fn backup(&self, timeout: Duration) -> Result<BackupDownload, SessionError> {
        let request = |peer: &PeerId, timeout_ms| Request::Backup { peer: peer.name().to_owned(), timeout_ms };
        let Download { exchange, first, .. } = self.begin_download(&request, timeout, NO_BACKUPS).await?;
        match first {
            Reply::BackupFollows => Ok(BackupDownload { exchange, is_aborted: false }),
            _ => Err(SessionError::Call(CallError::Mismatched { node: exchange.node })),
        }
    }
}

impl Client {
    /// Starts restoring a cluster from a backup, which the caller sends with [`BackupUpload::send`]. The cluster gets a
    /// new ID and these peers. The first peer's node coordinates the creation. Needs an admin certificate.
    ///
    /// # Errors
    /// [`CreateError`].
    pub async fn restore(&self, peers: Vec<PeerId>) -> Result<BackupUpload, CreateError> {
        self.restore_with_settings(peers, &[]).await
    }

    /// Like [`restore`](Self::restore), but `changes` override the backup's settings from the cluster's first entry on.
    /// Nodes before version 0.3.0 refuse any changes.
    ///
    /// # Errors
    /// [`CreateError`].
    pub async fn restore_with_settings(
        &self,
        peers: Vec<PeerId>,
        changes: &[Setting],
    ) -> Result<BackupUpload, CreateError> {
        let (request, lack): (WireRequest, _) = if self.skips_silent {
            let request = FleetRequest::RestoreSkippingSilent { peers: peers.clone(), changes: changes.to_vec() };
            (ExtensionRequest::Fleet(request).into(), "knows no fleets")
        } else if changes.is_empty() {
            (Request::Restore { peers: peers.clone() }.into(), NO_BACKUPS)
        } else {
            (
                ExtensionRequest::Restore { peers: peers.clone(), changes: changes.to_vec() }.into(),
                "cannot restore with other settings",
            )
        };
        self.begin_restore(peers, request, lack).await
    }

    /// Like [`restore_with_settings`](Self::restore_with_settings), for [`BackupUpload::finish_with_report`]. With
    /// `keeps_instance`, a backend is not handed over.
    #[cfg(feature = "server")]
    pub(crate) async fn restore_with_options(
        &self,
        peers: Vec<PeerId>,
        changes: &[Setting],
        keeps_instance: bool,
    ) -> Result<BackupUpload, CreateError> {
        let request = |peers, changes| ExtensionRequest::RestoreWithOptions {
            peers,
            changes,
            skips_silent: self.skips_silent,
            keeps_instance,
        };
        // An older node has no exact snapshots, so its restore begins with a fresh instance anyway.
        if self.lacks_request(peers.first().ok_or(CreateError::NoPeers)?, request(Vec::new(), Vec::new())).await {
            return self.restore_with_settings(peers, changes).await;
        }
        self.begin_restore(peers.clone(), request(peers, changes.to_vec()).into(), NO_BACKUPS).await
    }

    async fn begin_restore(
        &self,
        peers: Vec<PeerId>,
        request: WireRequest,
        lack: &'static str,
    ) -> Result<BackupUpload, CreateError> {
        let node = peers.first().ok_or(CreateError::NoPeers)?.node().clone();
        let request = self.encode_wire(&request).map_err(CreateError::Refused)?;
        let begun =
            async { Exchange::on(self.node_connection(&node, Self::SILENCE_TIMEOUT).await?, &request).await }.await;
        // Without a backup the node creates nothing.
        let exchange = begun.map_err(CreateError::Unreachable)?;
        Ok(BackupUpload { exchange, client: AssertUnwindSafe(self.clone()), peers, lack })
    }

    /// Whether a node is too old for [`restore_with_settings`](Self::restore_with_settings). Asking first spares a backup
    /// that can be read only once.
    #[cfg(feature = "server")]
    pub(crate) async fn lacks_restore_with_settings(&self, first: &PeerId) -> bool {
        self.lacks_request(first, ExtensionRequest::Restore { peers: Vec::new(), changes: Vec::new() }).await
    }

    /// Whether a node does not know a restore without peers. Any other node refuses it for that lack.
    #[cfg(feature = "server")]
    async fn lacks_request(&self, first: &PeerId, probe: ExtensionRequest) -> bool {
        let reply = self.call_wire(first.node(), &probe.into(), &Bytes::new(), Self::SILENCE_TIMEOUT).await;
        matches!(reply, Ok(Reply::Failed(error)) if crate::client::connection::calls::is_unknown_request(&error))
    }
}

impl BackupDownload {
    /// Returns the next bytes of the backup, or `None` at its end. The caller should verify the backup's checksums and
    /// its end marker. Cancel safe.
    ///
    /// # Errors
    /// [`SessionError`]. The backup is incomplete and must be discarded.
    pub async fn next(&mut self) -> Result<Option<Bytes>, SessionError> {
        if !self.is_aborted {
            match self.exchange.frame().await.map_err(SessionError::Call)? {
                Some(frame) if frame.is_empty() => self.is_aborted = true,
                frame => return Ok(frame),
            }
        }
        match self.exchange.reply().await.map_err(SessionError::Call)? {
            Reply::Failed(error) => Err(SessionError::Failed(error)),
            _ => Err(SessionError::Call(CallError::Mismatched { node: self.exchange.node.clone() })),
        }
    }
}

impl BackupUpload {
    /// Sends the next bytes. Returns whether the node wants more: if it does not, [`finish`](Self::finish) returns its
    /// reason.
    ///
    /// # Errors
    /// [`CreateError::Unreachable`] if the connection is lost. No cluster was created.
    pub async fn send(&mut self, mut bytes: Bytes) -> Result<bool, CreateError> {
        let exchange = &mut self.exchange;
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(BODY_CHUNK_BYTES));
            match exchange.writer.write_parts([Bytes::new(), chunk]).await {
                Ok(()) => {}
                Err(FrameError::Stopped { .. }) => return Ok(false),
                Err(source) => return Err(CreateError::Unreachable(exchange.lost(source))),
            }
        }
        Ok(true)
    }

    /// Ends the backup and waits until its cluster is created on all nodes. That may take minutes: a node restores the
    /// state first. The peers on the other nodes receive the state afterwards, and the cluster serves once a majority
    /// has it.
    ///
    /// # Errors
    /// [`CreateError`], also if a backend cannot restore its own snapshot of the state. Only after
    /// [`CreateError::Unknown`] may the cluster exist.
    pub async fn finish(self) -> Result<ClusterId, CreateError> {
        self.finish_with_report().await.map(|report| report.cluster)
    }

    /// Like [`finish`](Self::finish), and also returns what has become of a backend's instance, if the node reports that.
    pub(crate) async fn finish_with_report(self) -> Result<RestoreReport, CreateError> {
        let mut hand_over = HandOver::Needless;
        let Self { mut exchange, client, peers, lack } = self;
        exchange.writer.finish();
        let reply = exchange.reply().await.map(|reply| match reply {
            Reply::Failed(error) => Reply::Failed(explained(error, &exchange.node, lack)),
            Reply::Answered { reply: Ok(json) } if let Ok(report) = serde_json::from_slice::<RestoreReport>(&json) => {
                hand_over = report.hand_over;
                Reply::Created { cluster: report.cluster }
            }
            reply => reply,
        });
        let cluster = CreateError::or_created(&exchange.node, reply)?;
        client.forget_lists_with(&peers);
        Ok(RestoreReport { cluster, hand_over })
    }
}

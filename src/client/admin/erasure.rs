//! Removes deleted data from a cluster's logs and snapshots, and lists where it can remain.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::client::routing::retry::CallKind;
use crate::client::{ArchiveRequestError, CallError, Client, ClusterAdmin, MembershipError};
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::erasure::{ErasurePoint, TrimProgress};
use crate::protocol::extension::{ExtensionReply, ExtensionRequest};
use crate::protocol::{HandOver, Membership, Reply, RequestError, Retained};
use crate::types::{Index, PeerId};

const TRIM_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A peer answers each poll at once, so it counts as down after this long.
const TRIM_POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of [`ClusterAdmin::erase`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
#[must_use = "an erasure can be incomplete"]
pub struct Erasure {
    /// The erasure covers what was deleted before this entry.
    pub index: Index,
    /// All members of the cluster.
    pub peers: Vec<PeerErasure>,
    /// Whether the archive has a new base from a trimmed peer. False if the archive is off.
    pub has_new_base: bool,
    /// Whether a fresh instance has replaced a backend's, whose freed memory can hold deleted data.
    pub hand_over: HandOver,
    /// What the state still holds as of that entry.
    pub retained: Retained,
    /// The cluster's archives in the targets of the leader's node, including those that are off. Each keeps its past.
    pub archives: Vec<RetainedArchive>,
    /// What has failed besides single peers, one sentence each.
    pub errors: Vec<String>,
}

/// What an erasure has achieved on one peer.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PeerErasure {
    /// The peer.
    pub peer: PeerId,
    /// Why its log or snapshot can still have older data. `None` if its node has checked that neither does.
    pub error: Option<String>,
    /// The older snapshots that `snapshot_backup` has copied, as paths on its node. Empty after an error.
    pub snapshot_copies: Vec<String>,
}

/// An archive that holds a cluster's past.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct RetainedArchive {
    /// Its directory or URL.
    pub location: String,
    /// The time of its oldest base, in milliseconds since the Unix epoch. `None` if it has only segments.
    pub oldest_ms: Option<u64>,
}

impl Erasure {
    /// Whether every step has succeeded. The places that this result lists can hold older data all the same.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.errors.is_empty() && self.peers.iter().all(|peer| peer.error.is_none())
    }

    fn has_trimmed(&self, peer: &PeerId) -> bool {
        self.peers.iter().any(|it| it.peer == *peer && it.error.is_none())
    }
}

impl ClusterAdmin {
    /// Removes data that was deleted earlier from the cluster's logs and snapshots, so that new backups lack it. A backend
    /// is first [handed over](Self::hand_over), which pauses its writes. Each peer takes a snapshot, trims its log and drops what the component has logged. An archive then gets a new base. Each step
    /// may take `timeout`. Needs an admin certificate, or admin access to the cluster.
    ///
    /// Check [`Erasure::is_complete`], since a peer that fails does not stop the others. It is always safe to erase again.
    /// Freed space is not overwritten, neither within files nor on the disk.
    ///
    /// # Errors
    /// [`MembershipError`] if the erasure could not begin.
    pub async fn erase(&self, timeout: Duration) -> Result<Erasure, MembershipError> {
        let point = self.begin_erasure(timeout).await?;
        let members = self.get_conf(timeout).await?;
        let mut errors = Vec::new();
        if let HandOver::Kept { reason } = &point.hand_over {
            errors.push(format!(
                "deleted data can remain in the backend's freed memory, and so in its snapshots: {reason}. To accept a \
                 loss, run `zraft hand-over --skip-trial`, and erase again"
            ));
        } else if point.retained.has_garbage {
            errors.push("expired rows, expired events or dropped indexes are still being deleted".to_owned());
        }

        // Peers keep the entries that the archive lacks. If this upload fails, they report that.
        let has_archive = !matches!(self.flush_archive(timeout).await, Err(ArchiveRequestError::Off));
        let peers = self.trim_logs(&members, &point, timeout).await;
        match self.get_conf(timeout).await {
            // The index of a membership also changes with a snapshot.
            Ok(now) if all_peers(&now) == all_peers(&members) && now.joining == members.joining => {}
            Ok(_) => errors.push("the members have changed meanwhile, and a new one can have older data".to_owned()),
            Err(error) => errors.push(format!("cannot check that the members are still the same: {error}")),
        }

        let ErasurePoint { index, retained, hand_over, .. } = point;
        let mut erasure =
            Erasure { index, peers, has_new_base: false, hand_over, retained, archives: Vec::new(), errors };
        if has_archive {
            self.take_erased_base(&mut erasure, timeout).await;
        }
        self.list_archives(&members.leader, &mut erasure, timeout).await;
        Ok(erasure)
    }

    async fn begin_erasure(&self, timeout: Duration) -> Result<ErasurePoint, MembershipError> {
        let request =
            |peer: &PeerId, timeout_ms| ExtensionRequest::BeginErasure { peer: peer.name().to_owned(), timeout_ms };
        let answer = self.ask_leader_with(request, &Bytes::new(), timeout, CallKind::IdempotentChange).await;
        let (leader, reply) = answer.map_err(|error| error.explained("cannot erase"))?;
        let point = match reply {
            Reply::Answered { reply: Ok(json) } => serde_json::from_slice(&json).ok(),
            _ => None,
        };
        point.ok_or_else(|| MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() }))
    }

    async fn trim_logs(&self, members: &Membership, point: &ErasurePoint, timeout: Duration) -> Vec<PeerErasure> {
        let mut trimming = JoinSet::new();
        for peer in all_peers(members) {
            let client = self.client.clone();
            let request =
                ExtensionRequest::TrimLog { peer: peer.name().to_owned(), cluster: point.cluster, index: point.index };
            trimming.spawn(async move {
                match trim_log(&client, &peer, &request, timeout).await {
                    Ok(snapshot_copies) => PeerErasure { peer, error: None, snapshot_copies },
                    Err(error) => PeerErasure { peer, error: Some(error), snapshot_copies: Vec::new() },
                }
            });
        }

        let mut peers = trimming.join_all().await;
        peers.sort_by(|left, right| left.peer.cmp(&right.peer));
        peers
    }

    async fn take_erased_base(&self, erasure: &mut Erasure, timeout: Duration) {
        match self.ask_archiver(ArchiveRequest::Base, Instant::now() + timeout).await {
            Ok((leader, _)) if erasure.has_trimmed(&leader) => erasure.has_new_base = true,
            Ok((leader, _)) => {
                erasure.errors.push(format!("the archive's new base can have older data, because it is from {leader}"));
            }
            Err(ArchiveRequestError::Off) => {}
            Err(error) => erasure.errors.push(format!("the archive has no new base: {error}")),
        }
    }

    /// Looks into every target, because an archive stays when it is turned off or moves to another target.
    async fn list_archives(&self, leader: &PeerId, erasure: &mut Erasure, timeout: Duration) {
        let targets = match self.client.report(leader.node()).await {
            Ok(report) => report.archive_targets,
            Err(error) => return erasure.errors.push(format!("cannot list the archive targets: {error}")),
        };
        for target in targets.keys().filter_map(|name| name.parse().ok()) {
            match self.ask_about_archive(leader, ArchiveRequest::Find { target }, timeout).await {
                Ok(ArchiveAnswer::Found { location, oldest_ms }) => {
                    erasure.archives.push(RetainedArchive { location, oldest_ms });
                }
                Err(ArchiveRequestError::Off) => {}
                Ok(_) => erasure.errors.push(CallError::Mismatched { node: leader.node().clone() }.to_string()),
                Err(error) => erasure.errors.push(format!("cannot look into the archive target '{target}': {error}")),
            }
        }
    }
}

fn all_peers(members: &Membership) -> BTreeSet<PeerId> {
    members.peers.iter().chain(&members.joining).chain(&members.leaving).cloned().collect()
}

/// Polls a peer until it has trimmed its log. Returns the copies of its older snapshots, or why it has not finished.
async fn trim_log(
    client: &Client,
    peer: &PeerId,
    request: &ExtensionRequest,
    timeout: Duration,
) -> Result<Vec<String>, String> {
    let deadline = Instant::now() + timeout;
    loop {
        let obstacle = match client.call_extension(peer.node(), request.clone(), timeout.min(TRIM_POLL_TIMEOUT)).await {
            Ok(Some(ExtensionReply::Trim(TrimProgress::Done { snapshot_copies }))) => return Ok(snapshot_copies),
            Ok(Some(ExtensionReply::Trim(TrimProgress::Pending(obstacle)))) => obstacle,
            Ok(Some(ExtensionReply::Trim(TrimProgress::Failed(reason)))) => return Err(reason),
            Ok(Some(_)) => return Err(CallError::Mismatched { node: peer.node().clone() }.to_string()),
            Ok(None) => return Err("its node runs a version of zraft that cannot erase: upgrade the node".to_owned()),
            Err(error @ CallError::Absent(RequestError::Overloaded)) => error.to_string(),
            Err(error) => return Err(error.to_string()),
        };
        if Instant::now() >= deadline {
            return Err(obstacle);
        }
        sleep(TRIM_POLL_INTERVAL).await;
    }
}

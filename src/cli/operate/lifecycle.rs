//! `zraft transfer` and `zraft delete`: change a cluster's leader, or delete the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::fleet::Members;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::cli::history::archive::flush_before_deletion;
use crate::cli::operate::create::existing::status_of;
use crate::client::{CallError, Client, MembershipError};
use crate::protocol::RequestError;
use crate::protocol::deletion::ArchiveReview;
use crate::protocol::extension::{ExtensionReply, ExtensionRequest};
use crate::server::node::parse_millis;
use crate::types::{ClusterId, PeerId};

/// How long a node may take to look into its archive targets. It gives up on them sooner.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug, Args)]
pub(in crate::cli) struct Transfer {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// The new leader. [default: the healthiest peer on another node]
    #[arg(long, value_name = "PEER")]
    to: Option<PeerId>,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 10_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Transfer {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let timeout = Duration::from_millis(self.timeout_ms);
        block_on(async {
            let leader = self.peers.admin(&self.identity.client()?).transfer(self.to.as_ref(), timeout).await?;
            output.result(format_args!("{leader} leads"), &json!({ "leader": leader.to_string() }));
            Ok(())
        })
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Delete {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Members,
    /// Confirm the deletion. The data of all peers is lost.
    #[arg(long)]
    yes: bool,
    /// Delete the reachable peers of a cluster that has lost its majority or was only partly deleted. A peer that is no
    /// longer a member is deleted alone.
    #[arg(long)]
    force: bool,
    /// Delete only what these peers have left of a cluster that was deleted while their nodes were away. A cluster that
    /// has the name now is not affected.
    #[arg(long, conflicts_with = "force")]
    leftover: bool,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 30_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Delete {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        if self.leftover && self.peers.is_name {
            return Err(Failure::usage("name each leftover with its node, as `zraft status` does: name@host:port"));
        }
        if self.leftover && !self.yes {
            return Err(Failure::usage("a leftover might be the last copy of its data; add --yes to confirm"));
        }
        if !self.yes {
            let peer = &self.peers.given;
            return Err(Failure::usage(format!(
                "this deletes the cluster of {peer} with all its data; add --yes to confirm (`zraft members {peer}` \
                 shows its peers)"
            )));
        }
        let timeout = Duration::from_millis(self.timeout_ms);
        block_on(async {
            let client = self.identity.client()?;
            let peers = &self.peers.find(&client).await?;
            if self.leftover || self.force && are_leftovers(&client, peers).await {
                return delete_leftovers(&client, peers, timeout, output).await;
            }

            let admin = peers.admin(&client);
            let (running, location) = admin.locate().await.ok().unzip();
            let cluster = location.as_ref().map(|location| location.cluster);
            flush_before_deletion(&client, &admin, running.as_ref(), timeout).await;
            let deleted = if self.force { admin.delete_by_force(timeout).await } else { admin.delete(timeout).await };

            let remaining = match cluster.filter(|_| self.force || deleted.is_err()) {
                Some(cluster) => remaining_members(&client, peers, cluster, deleted.is_ok()).await,
                None => None,
            };
            if remaining.is_none()
                && let Some(location) = location
            {
                warn_of_archives(&client, location.cluster, &deleted_members(location.members, &deleted)).await;
            }

            match (deleted, remaining) {
                (Ok(()), None) => {
                    output.result(format_args!("deleted the cluster of {peers}"), &json!({ "deleted": true }))
                }
                (Ok(()), Some(members)) => output.result(
                    format_args!("deleted only {peers}, a leftover; the live cluster continues as {members}"),
                    &json!({ "deleted": true, "continues": members.0 }),
                ),
                (Err(MembershipError::Failed(RequestError::PartlyDeleted { failures })), None) => {
                    // The same command would delete a cluster that takes the name meanwhile.
                    let rest = Peers(failures.iter().map(|failure| failure.peer.clone()).collect());
                    let advice = format!(
                        "they keep their files, and stop serving when their nodes learn of the deletion, unless their \
                         cluster had continued without the deleted peers; if `zraft status` of those nodes then shows \
                         leftovers, run `zraft delete {rest} --leftover --yes`"
                    );
                    let error = MembershipError::Failed(RequestError::PartlyDeleted { failures });
                    return Err(Failure::from(error).with_advice(&advice));
                }
                (Err(error), None) => return Err(error.into()),
                (Err(error), Some(members)) => {
                    let advice = format!(
                        "{peers} is no member of the cluster that has this name now; if you mean to delete that whole \
                         cluster, name one of {members}"
                    );
                    return Err(Failure::from(error).with_advice(&advice));
                }
            }
            Ok(())
        })
    }
}

/// Whether each of these is a leftover whose name no other peer on its node has taken.
async fn are_leftovers(client: &Client, peers: &Peers) -> bool {
    for peer in &peers.0 {
        if !matches!(status_of(client, peer).await, Ok(Some(status)) if status.is_leftover()) {
            return false;
        }
    }
    true
}

async fn delete_leftovers(client: &Client, peers: &Peers, timeout: Duration, output: Output) -> Result<(), Failure> {
    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for peer in &peers.0 {
        let request = ExtensionRequest::DeleteLeftovers { peer: peer.name().to_owned() };
        match client.call_reconnecting(peer.node(), request, timeout).await {
            Ok(Some(ExtensionReply::LeftoversDeleted(clusters))) if clusters.is_empty() => {
                complain(format_args!("note: {} has no leftover named '{}'", peer.node(), peer.name()));
            }
            Ok(Some(ExtensionReply::LeftoversDeleted(clusters))) => {
                deleted.push(peer.clone());
                for cluster in clusters {
                    warn_of_archives(client, cluster, std::slice::from_ref(peer)).await;
                }
            }
            Ok(_) => failures.push(format!("{peer}: its node's version of zraft lacks --leftover, so upgrade it")),
            Err(CallError::Absent(error @ RequestError::PermissionDenied { .. })) => {
                return Err(Failure::failed(error.to_string()));
            }
            Err(error) => failures.push(format!("{peer}: {error}")),
        }
    }

    if !failures.is_empty() {
        return Err(Failure::unfinished(format!("these leftovers might remain: {}", failures.join("; "))));
    }
    if deleted.is_empty() {
        return Err(Failure::absent("nothing was deleted: `zraft status` of a node warns of its leftovers"));
    }
    let deleted = Peers(deleted);
    output.result(
        format_args!("deleted only the leftovers at {deleted}; other nodes warn of theirs in `zraft status`"),
        &json!({ "deleted": true, "leftovers": deleted.0 }),
    );
    Ok(())
}

/// The members that a deletion with this result has reached.
fn deleted_members(members: BTreeSet<PeerId>, result: &Result<(), MembershipError>) -> Vec<PeerId> {
    match result {
        Ok(()) => members.into_iter().collect(),
        Err(MembershipError::Failed(RequestError::PartlyDeleted { failures })) => {
            members.into_iter().filter(|member| failures.iter().all(|failure| failure.peer != *member)).collect()
        }
        Err(_) => Vec::new(),
    }
}

/// Warns of the archives that do not record a deletion, in the targets of these peers' nodes.
async fn warn_of_archives(client: &Client, cluster: ClusterId, peers: &[PeerId]) {
    let calls = peers.iter().map(|peer| {
        let review = ArchiveReview { name: peer.name().to_owned(), cluster, end: None };
        client.call_reconnecting(peer.node(), ExtensionRequest::ReviewArchives(review), REVIEW_TIMEOUT)
    });
    let mut problems: BTreeSet<String> = BTreeSet::new();
    for answer in join_all(calls).await {
        match answer {
            Ok(Some(ExtensionReply::ArchiveProblems(found))) => problems.extend(found),
            // Earlier versions record no deletions, and a tenant must not learn the targets.
            Ok(_) | Err(CallError::Absent(RequestError::PermissionDenied { .. })) => {}
            Err(error) => problems.extend([error.to_string()]),
        }
    }
    for problem in problems {
        complain(format_args!(
            "warning: `zraft restore` might bring the cluster back: {problem}; if it is gone for good, move its \
             archive out of the target"
        ));
    }
}

/// The members of the cluster, if it continues without these peers. In a fleet, their name can now lead to another.
async fn remaining_members(client: &Client, peers: &Peers, cluster: ClusterId, are_deleted: bool) -> Option<Peers> {
    let (asked, location) = peers.admin(client).locate().await.ok().filter(|(_, it)| it.cluster == cluster)?;
    let has_left = |peer: &PeerId| are_deleted || *peer != asked && !location.members.contains(peer);
    peers.0.iter().all(has_left).then(|| Peers(location.members.into_iter().collect()))
}

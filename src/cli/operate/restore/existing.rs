//! Examines the cluster that already has a name: the original, the work of an earlier run, or an unrelated one.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::cli::common::connect::Peers;
use crate::cli::common::output::{Failure, complain};
use crate::cli::operate::create::existing::status_of;
use crate::cli::operate::members;
use crate::client::fleet::{FleetAdmin, FleetError, NodeState};
use crate::client::{Client, MembershipError};
use crate::protocol::{PeerStatus, RequestError};
use crate::server::workers::restoration::lineage::{is_restored_at, is_restored_from};
use crate::types::{ClusterId, Index, PeerId};

/// How long a cluster may take to serve, or to become whole while no state is being transferred.
const TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the serving cluster of this name, which is the `original` or was restored from it. Returns `None` if the name
/// is free. Any other cluster is an error.
pub(super) async fn find(
    client: &Client,
    fleet: &FleetAdmin,
    name: &str,
    original: ClusterId,
) -> Result<Option<ClusterId>, Failure> {
    let peers = match fleet.resolve(name).await {
        Ok(peers) => Peers(peers),
        Err(FleetError::NoSuchCluster(_)) => return Ok(None),
        Err(error @ FleetError::Unavailable(_)) => {
            let advice =
                "every node must run or be drained, and one that dies in a creation blocks the name for six minutes";
            return Err(Failure::from(error).with_advice(advice));
        }
        Err(error) => return Err(error.into()),
    };

    let admin = peers.admin(client);
    let cluster = admin.locate().await?.1.cluster;
    if cluster == original {
        let advice = format!(
            "the original still has peers, but does not serve: recover it, or run `zraft delete {name} --force` and \
             restore it with `--match {name} --deleted`"
        );
        admin.serving_leader(TIMEOUT).await.map_err(|error| Failure::from(error).with_advice(&advice))?;
        return Ok(Some(cluster));
    }
    if !is_restored_from(cluster, original) {
        return Err(Failure::failed(format!(
            "the name belongs to cluster {cluster}, which is not known to come from this source: keep it, and restore \
             under another name with `zraft create --from`; delete it only if you do not need its data"
        )));
    }

    let Err(failure) = wait_until_whole(client, &peers.0, cluster).await else { return Ok(Some(cluster)) };
    // Only a fleet can tell that no other node has a peer with later writes.
    if matches!(fleet.nodes().await, Err(FleetError::NoFleet(_))) {
        return Err(failure.with_advice(&format!(
            "if one of its nodes is down, start that; if an interrupted restore has left it, run `zraft delete {name} \
             --force`"
        )));
    }

    // Further peers can have started meanwhile.
    let peers = Peers(fleet.resolve(name).await?);
    if !matches!(is_abandoned(client, fleet, &peers.0, original).await, Ok(true)) {
        return Err(failure.with_advice("if one of its nodes is down, start or drain that"));
    }
    complain(format_args!("note: replacing {peers}, which an interrupted restore has left without a write of its own"));
    for peer in &peers.0 {
        // A peer without a log might not know the others.
        if status_of(client, peer).await?.is_some_and(|status| status.cluster == cluster && !status.is_leftover()) {
            match Peers(vec![peer.clone()]).admin(client).delete_by_force(TIMEOUT).await {
                // A member on a drained or forgotten node becomes a leftover if that returns.
                Ok(()) | Err(MembershipError::Failed(RequestError::PartlyDeleted { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(None)
}

/// Waits until the cluster serves, and each of its members has the state.
pub(super) async fn wait_until_whole(client: &Client, peers: &[PeerId], cluster: ClusterId) -> Result<(), Failure> {
    let mut deadline = Instant::now() + TIMEOUT;
    while let Err(failure) = check_whole(client, peers, cluster).await {
        if !members::transfers(client, &peers[0]).await.is_empty() {
            deadline = Instant::now() + TIMEOUT;
        }
        if Instant::now() >= deadline {
            return Err(Failure::unfinished(format!("it was created, but is not complete: {failure}")));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn check_whole(client: &Client, peers: &[PeerId], cluster: ClusterId) -> Result<(), Failure> {
    let admin = Peers(peers.to_vec()).admin(client);
    admin.serving_leader(TIMEOUT).await?;

    let has_state = |it: PeerStatus| it.cluster == cluster && it.applied > Index::ZERO && it.stopped.is_none();
    for member in admin.get_conf(TIMEOUT).await?.peers {
        if !status_of(client, &member).await?.is_some_and(has_state) {
            return Err(Failure::failed(format!("{member} does not run yet: see `zraft status {}`", member.node())));
        }
    }
    Ok(())
}

/// Whether these peers can never elect a leader, and have nothing but a state of the `original`. That happens if the
/// coordinator dies while it starts them.
async fn is_abandoned(
    client: &Client,
    fleet: &FleetAdmin,
    peers: &[PeerId],
    original: ClusterId,
) -> Result<bool, Failure> {
    // A silent node might have further peers.
    if fleet.nodes().await?.iter().any(|node| node.silence.is_some() && node.state < NodeState::Drained) {
        return Ok(false);
    }
    for peer in peers {
        let Some(status) = status_of(client, peer).await? else { return Ok(false) };
        let is_unchanged = status.last == status.applied && is_restored_at(status.cluster, original, status.chain);
        let lacks_majority = 2 * peers.len() <= status.members.len();
        let is_stuck = status.last == Index::ZERO || is_unchanged && lacks_majority;
        if !is_stuck || status.leader.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

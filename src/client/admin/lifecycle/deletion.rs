//! Deletes a cluster, and makes sure that the given peers mean only one.

use std::time::Duration;

use futures_util::future::join_all;

use crate::client::admin::cluster_admin::no_such_peer;
use crate::client::{CallError, ClusterAdmin, MembershipError, SessionError};
use crate::protocol::location::Location;
use crate::protocol::{PeerFailure, Reply, Request, RequestError};
use crate::types::PeerId;

/// The given peers, once it is known that those that exist belong to one cluster.
#[derive(Default)]
struct Comparison {
    answering: Vec<PeerId>,
    /// Those of several peers that hold their names.
    holders: Vec<PeerId>,
    /// These might belong to another cluster, so no deletion may be sent through them.
    unreachable: Vec<(PeerId, CallError)>,
}

/// What a node has under a peer's name.
enum Identity {
    Absent,
    Holder(Location),
    Leftover(Location),
}

impl ClusterAdmin {
    /// Deletes the cluster with all its data. If one of its nodes cannot be reached, nothing is deleted. Unlike other
    /// calls, this does not follow a cluster that has moved: one of the given peers must still be a member. Needs an
    /// admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`RequestError::PartlyDeleted`] some peers still exist.
    pub async fn delete(&self, timeout: Duration) -> Result<(), MembershipError> {
        let Comparison { answering, holders, mut unreachable } = self.check_one_cluster().await?;
        // The cluster can then only be on a node that has not answered.
        if holders.is_empty()
            && let Some((_, error)) = unreachable.pop()
        {
            return Err(MembershipError::Call(error));
        }

        let request = |peer: &PeerId, _| Request::Delete { peer: peer.name().to_owned(), is_forced: false };
        // A caller who names a former member means that one.
        match self.only_through(answering).ask_leader(request, timeout, true).await? {
            (_, Reply::Deleted) => Ok(()),
            (leader, _) => Err(MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() })),
        }
    }

    /// Deletes what is left of a cluster that has lost its majority or was only partly deleted: the given peers, and all
    /// other members whose nodes can be reached. A given peer that is no longer a member is deleted alone, and does not
    /// affect the cluster. So is the leftover of an earlier deletion, unless another peer on its node has the name: then
    /// that peer's cluster is deleted. Needs an admin certificate.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`RequestError::PartlyDeleted`] some peers still exist.
    pub async fn delete_by_force(&self, timeout: Duration) -> Result<(), MembershipError> {
        let Comparison { answering, holders, mut unreachable } = self.check_one_cluster().await?;

        let mut has_deleted = false;
        for peer in &answering {
            // Once a peer has gone with its cluster, its name can stand for an older leftover, which was not meant.
            if has_deleted && holders.contains(peer) {
                match self.client.locate(peer).await {
                    Ok(Some(location)) if location.incarnation().is_some() => {}
                    Ok(_) => continue,
                    Err(error) => {
                        unreachable.push((peer.clone(), error));
                        continue;
                    }
                }
            }
            match self.delete_through(peer, timeout).await {
                Ok(()) => has_deleted = true,
                Err(MembershipError::Failed(RequestError::NoSuchPeer { .. })) => {}
                Err(MembershipError::Call(error)) => unreachable.push((peer.clone(), error)),
                Err(error) => return Err(error),
            }
        }

        if !has_deleted {
            let first = self.given.first().ok_or_else(|| MembershipError::of_search(SessionError::NoPeers))?;
            let absent = MembershipError::Failed(no_such_peer(first));
            return Err(unreachable.pop().map_or(absent, |(_, error)| MembershipError::Call(error)));
        }

        let mut failures = Vec::new();
        for (peer, error) in unreachable {
            // A member whose node had only stalled has gone with its cluster.
            if !matches!(self.identify(&peer).await, Ok(Identity::Absent)) {
                failures.push(PeerFailure { peer, reason: error.to_string() });
            }
        }
        if failures.is_empty() {
            Ok(())
        } else {
            Err(MembershipError::Failed(RequestError::PartlyDeleted { failures }))
        }
    }

    /// Refuses a list with peers of several clusters, such as a leftover and the cluster that has since taken its name.
    async fn check_one_cluster(&self) -> Result<Comparison, MembershipError> {
        if self.given.len() < 2 {
            return Ok(Comparison { answering: self.given.clone(), ..Comparison::default() });
        }

        // A second attempt tells a node that is down from one that has stalled.
        let identify = async |peer: &PeerId| match self.identify(peer).await {
            Err(_) => self.identify(peer).await,
            identity => identity,
        };
        let identities = join_all(self.given.iter().map(identify).collect::<Vec<_>>()).await;

        let mut comparison = Comparison::default();
        let mut existing = Vec::new();
        for (peer, identity) in self.given.iter().zip(identities) {
            match identity {
                Ok(Identity::Absent) => {}
                Ok(Identity::Leftover(location)) => existing.push((peer, location)),
                Ok(Identity::Holder(location)) => {
                    comparison.holders.push(peer.clone());
                    existing.push((peer, location));
                }
                Err(error) => {
                    comparison.unreachable.push((peer.clone(), error));
                    continue;
                }
            }
            comparison.answering.push(peer.clone());
        }

        let Some(((first, location), others)) = existing.split_first() else { return Ok(comparison) };
        let is_other = |other: &Location| other.cluster != location.cluster || location.may_be_other_recovery(other);
        let Some((other, _)) = others.iter().find(|(_, other)| is_other(other)) else { return Ok(comparison) };
        let reason = format!(
            "{first} and {other} belong to different clusters, so nothing was deleted; name only the peers of one"
        );
        Err(MembershipError::Failed(RequestError::Invalid { reason }))
    }

    async fn identify(&self, peer: &PeerId) -> Result<Identity, CallError> {
        let Some(location) = self.client.without_directory().locate(peer).await? else { return Ok(Identity::Absent) };
        if location.incarnation().is_some() {
            return Ok(Identity::Holder(location));
        }

        // A leftover has no name to be located by.
        let status = self.client.status(peer.node()).await?;
        let leftover = status.peers.into_iter().find(|it| it.peer == *peer && it.is_leftover());
        Ok(leftover.map_or(Identity::Absent, |leftover| Identity::Leftover(leftover.into())))
    }

    /// Refuses a former member on a node of version 0.2.0 or earlier, which would delete the members that it remembers.
    async fn check_not_outdated(&self, peer: &PeerId) -> Result<(), MembershipError> {
        let located = self.client.locate(peer).await.map_err(MembershipError::Call)?;
        let Some(own) = located.filter(|own| own.incarnations.is_none() && own.incarnation().is_some()) else {
            return Ok(());
        };
        let others = self.client.locate_all(own.members.iter().filter(|it| **it != own.peer).cloned().collect()).await;
        let continuing = others.iter().find(|(_, view)| {
            let is_later = view.is_current() || view.index > own.index;
            view.cluster == own.cluster && view.incarnation().is_some() && is_later && !view.includes(&own)
        });
        let Some((member, _)) = continuing else { return Ok(()) };

        let reason = format!(
            "{peer} has left the cluster of {member}, but its node's version of zraft would delete that cluster too; \
             upgrade the node, which then deletes the peer"
        );
        Err(MembershipError::Failed(RequestError::Invalid { reason }))
    }

    async fn delete_through(&self, peer: &PeerId, timeout: Duration) -> Result<(), MembershipError> {
        self.check_not_outdated(peer).await?;
        let request = Request::Delete { peer: peer.name().to_owned(), is_forced: true };
        match self.client.call(peer.node(), &request, timeout).await {
            Ok(Reply::Deleted) => Ok(()),
            Ok(Reply::Failed(error)) => Err(MembershipError::Failed(error)),
            Ok(_) => Err(MembershipError::Unknown(CallError::Mismatched { node: peer.node().clone() })),
            Err(error) if error.may_have_arrived() => Err(MembershipError::Unknown(error)),
            Err(error) => Err(MembershipError::Call(error)),
        }
    }
}

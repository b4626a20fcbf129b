//! Deletes a cluster.
//!
//! The leader's node first checks that the nodes of all peers respond, and only then asks them to delete their peers.
//! Otherwise a node that is down could come back to a cluster that the others have forgotten. A forced deletion skips
//! this check. It first records which nodes it will miss (`deletions`), so that their peers never serve again.
//!
//! Any peer can be asked for a forced deletion, so its list of members might be outdated. Its node first asks the others.
//! If the peer turns out to be a former member, only that one is deleted.
//!
//! A peer that was removed while its node was paused still believes that it leads or follows. So a plain deletion also
//! asks the others before a leader deletes them, and before a follower sends the client to its leader.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::client::Client;
use crate::client::survey::{Findings, Reach};
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::deletion::{ArchiveReview, ClusterEnd, Deletion};
use crate::protocol::extension::ExtensionRequest;
use crate::protocol::location::{Location, Presence};
use crate::protocol::{PeerFailure, RequestError};
use crate::raft::Raft;
use crate::server::fleet::Fleet;
use crate::server::node::coordinator::Coordinator;
use crate::server::node::messages::event::{ArchiveEvent, CoordinatorEvent};
use crate::server::node::messages::wire::{BulkRequest, ClusterSpec};
use crate::types::{ClusterId, Incarnation, NodeAddr, PeerId};

/// How long a deletion waits for the last upload to the archive.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

impl Coordinator {
    /// Deletes the cluster of a peer on this node.
    pub(in crate::server::node) async fn delete(&self, peer: String, is_forced: bool) -> Result<(), RequestError> {
        let own = match self.hosted(&peer).await {
            Err(absent @ RequestError::NoSuchPeer { .. }) if is_forced => {
                let deleted = self.delete_leftovers(&peer).await?;
                return if deleted.is_empty() { Err(absent) } else { Ok(()) };
            }
            hosted => hosted?,
        };
        let mut spec = self.events.ask(|reply| CoordinatorEvent::PlanDeletion { peer, is_forced, reply }).await??;
        let mut failures = Vec::new();
        let mut survivor = None;
        let mut is_final = true;
        if is_forced {
            let findings = self.survey_cluster(spec.cluster, Reach::AllNodes).await?;
            failures = select_peers(&own, &findings, &mut spec.peers);
            let is_spared = |view: &&Location| view.incarnation().is_some_and(|peer| !spec.contains_any(&[peer]));
            let views = findings.of(spec.cluster).filter(|view| !own.may_be_other_recovery(view));
            survivor = views.filter(is_spared).max_by_key(|view| view.is_current()).cloned();
            is_final = survivor.is_none() && ends_cluster(&own, &findings, |view| !is_spared(&view));
        } else {
            // Discarding an empty list changes nothing, but shows that the node responds.
            let failures = self.call_all_nodes(&spec, &BulkRequest::Discard(Vec::new()), Bytes::new()).await;
            if !failures.is_empty() {
                return Err(RequestError::NotDeleted { failures });
            }
            self.confirm_leader(&own.peer).await?;
        }

        self.flush_archive(&own.peer).await;

        // The request names all members, from which a node sees that the whole cluster ends. But it only goes to the nodes
        // that have answered: any other might know that the cluster has continued without this peer.
        let request = BulkRequest::Discard(spec.incarnations());
        spec.peers.retain(|(_, peer)| failures.iter().all(|failure| failure.peer != *peer));
        let silent_holders = match &self.fleet {
            Some(fleet) if survivor.is_none() => fleet.silent_holders(spec.cluster),
            _ => BTreeSet::new(),
        };
        self.record_missed(&own, &spec, &failures, silent_holders).await;

        let late_failures = self.call_all_nodes(&spec, &request, Bytes::new()).await;
        self.record_missed(&own, &spec, &late_failures, BTreeSet::new()).await;
        failures.extend(late_failures);

        if is_final {
            self.record_in_archives(&own, spec.nodes()).await;
        }
        if let Some(survivor) = survivor {
            let location = Location { peer: own.peer, presence: Presence::Left, ..survivor };
            // Sending only fails if the event loop has ended.
            let _ = self.events.send(CoordinatorEvent::ClusterContinues(Box::new(location))).await;
        }
        let Some(last) = failures.last_mut() else {
            tracing::info!(cluster = %spec.cluster, peers = spec.peers.len(), "deleted the peers of a cluster");
            return Ok(());
        };
        if !self.deletions.wait_until_saved().await {
            last.reason += &format!(
                "; also, {} cannot save the deletion: free or repair its disk before it restarts, or the cluster can revive",
                self.node
            );
        }
        Err(RequestError::PartlyDeleted { failures })
    }

    /// Deletes this node's leftovers of a name, and returns their clusters.
    pub(in crate::server::node) async fn delete_leftovers(&self, name: &str) -> Result<Vec<ClusterId>, RequestError> {
        // The deletion might have been interrupted, or have reached too few members to be sure of the cluster's end.
        for own in self.leftovers(name).await? {
            let findings = self.survey_cluster(own.cluster, Reach::AllNodes).await?;
            let records = self.deletions.list();
            let is_final = ends_cluster(&own, &findings, |view| records.of(own.cluster).any(|it| it.covers(view)));
            if is_final {
                let nodes: BTreeSet<_> =
                    own.nodes().filter(|node| findings.answered.contains(*node)).cloned().collect();
                self.record_in_archives(&own, nodes).await;
            }
        }

        // A peer can have found its cluster alive meanwhile.
        let leftovers = self.leftovers(name).await?;
        let peers: Vec<_> = leftovers.iter().filter_map(Location::incarnation).collect();
        self.events.ask(|reply| CoordinatorEvent::DiscardPeers { peers, reply }).await?;
        Ok(leftovers.iter().map(|leftover| leftover.cluster).collect())
    }

    async fn leftovers(&self, name: &str) -> Result<Vec<Location>, RequestError> {
        self.events.ask(|reply| CoordinatorEvent::Leftovers { peer: name.to_owned(), reply }).await
    }

    /// Announces a deletion if it misses any members, or other nodes that the fleet still lists for the cluster.
    async fn record_missed(
        &self,
        own: &Location,
        spec: &ClusterSpec,
        members: &[PeerFailure],
        mut missed: BTreeSet<NodeAddr>,
    ) {
        missed.extend(members.iter().map(|failure| failure.peer.node().clone()));
        if missed.is_empty() {
            return;
        }
        let mut nodes = self.fleet.as_ref().map(Fleet::answering).unwrap_or_default();
        nodes.extend(spec.nodes());
        nodes.retain(|node| *node != self.node && !missed.contains(node));

        // A peer whose files were rolled back does not speak for its cluster.
        let through = if !members.is_empty() && own.includes(own) { own.incarnation() } else { None };
        if through.is_some() {
            // One of these could die before the fleet has seen its peer go, and would then block the name.
            missed.extend(spec.nodes());
        }
        let record = Deletion { cluster: spec.cluster, through, missed, at_ms: spec.time_ms };
        self.deletions.announce(&self.client_for_deletions(), record, &nodes).await;
    }

    /// Uses the connections of the fleet, or else new ones that end with the client.
    pub(in crate::server::node) fn client_for_deletions(&self) -> Client {
        self.fleet.as_ref().map_or_else(|| Client::on_endpoint(self.endpoint.clone()), |fleet| fleet.client().clone())
    }

    /// Checks that a peer exists, and that any other peer which it takes for the leader still counts it as a member.
    pub(in crate::server::node) async fn confirm_follower(&self, peer: &str) -> Result<(), RequestError> {
        let own = self.hosted(peer).await?;
        let Some(leader) = own.leader.as_ref().filter(|leader| **leader != own.peer) else { return Ok(()) };
        match self.locate(leader).await {
            Some(view) if view.cluster == own.cluster && view.incarnation().is_some() && view.includes(&own) => Ok(()),
            _ => Err(RequestError::NotLeader { leader: None }),
        }
    }

    /// Checks that no member knows of a later term than this leader does.
    async fn confirm_leader(&self, leader: &PeerId) -> Result<(), RequestError> {
        let own = self.hosted(leader.name()).await?;
        for member in &own.members {
            if self.locate(member).await.is_some_and(|view| view.cluster == own.cluster && view.term > own.term) {
                return Err(RequestError::NotLeader { leader: None });
            }
        }
        Ok(())
    }

    /// Follows the deletion itself, because a restore must never skip a cluster that has survived.
    async fn record_in_archives(&self, own: &Location, mut nodes: BTreeSet<NodeAddr>) {
        let end = ClusterEnd { term: own.term, was_serving: own.is_current() };
        let review = ArchiveReview { name: own.peer.name().to_owned(), cluster: own.cluster, end: Some(end) };
        self.review_archives(review.clone()).await;

        // The others can have further targets. They log their own problems, and `zraft delete` asks for them.
        nodes.remove(&self.node);
        let client = self.client_for_deletions();
        let mut calls = Vec::new();
        for node in &nodes {
            let request = ExtensionRequest::ReviewArchives(review.clone());
            calls.push(client.call_reconnecting(node, request, LAST_UPLOAD_TIMEOUT));
        }
        drop(tokio::time::timeout(LAST_UPLOAD_TIMEOUT, join_all(calls)).await);
    }

    /// Returns the problems with this node's targets, and logs them.
    pub(in crate::server::node) async fn review_archives(&self, review: ArchiveReview) -> Vec<String> {
        let cluster = review.cluster;
        let reviewing =
            self.events.ask(|reply| CoordinatorEvent::Archive(Box::new(ArchiveEvent::Deleted { review, reply })));
        let problems = match tokio::time::timeout(LAST_UPLOAD_TIMEOUT, reviewing).await {
            Ok(Ok(problems)) => problems,
            Ok(Err(error)) => vec![error.to_string()],
            Err(_) => vec![format!("an archive target of {} does not answer", self.node)],
        };
        for reason in &problems {
            tracing::warn!(%cluster, %reason, "`zraft restore` might bring the deleted cluster back from an archive");
        }
        problems
    }

    /// Uploads the last entries, if the peer writes an archive. A broken target must not make a cluster undeletable.
    async fn flush_archive(&self, peer: &PeerId) {
        let event =
            |reply| ArchiveEvent::Request { peer: peer.name().to_owned(), request: ArchiveRequest::Flush, reply };
        let flushing = self.events.ask(|reply| CoordinatorEvent::Archive(Box::new(event(reply))));
        let answer = tokio::time::timeout(LAST_UPLOAD_TIMEOUT, flushing).await;
        if !matches!(answer, Ok(Ok(Ok(ArchiveAnswer::Done | ArchiveAnswer::Off)))) {
            tracing::warn!(%peer, "the peer is deleted, although its archive might lack the last entries");
        }
    }
}

/// Whether the cluster of `own` ends with the peers that `is_stopped` selects. That takes most of its latest members,
/// because the others could have removed fewer without their knowledge.
fn ends_cluster(own: &Location, findings: &Findings, is_stopped: impl Fn(&Location) -> bool) -> bool {
    let mut latest = own;
    let mut gone = BTreeSet::new();
    for view in findings.of(own.cluster) {
        if own.may_be_other_recovery(view) || Raft::is_recovered_between(view.term, own.term) {
            continue;
        }
        let exists = view.incarnation().is_some();
        if exists && !is_stopped(view) {
            return false;
        }
        if exists || view.presence == Presence::Deleted {
            gone.insert(view.peer.clone());
        }
        if view.index > latest.index {
            latest = view;
        }
    }
    own.includes(own) && 2 * latest.members.intersection(&gone).count() > latest.members.len()
}

/// Corrects `peers`, the members in the log of the peer `own`, for a forced deletion. Returns the unreachable ones.
fn select_peers(own: &Location, findings: &Findings, peers: &mut Vec<(Incarnation, PeerId)>) -> Vec<PeerFailure> {
    // A forced recovery keeps the cluster's ID, but its two sides have no members in common.
    let is_same_side = |view: &&Location| {
        !Raft::is_recovered_between(own.term, view.term)
            && !Raft::is_recovered_between(view.term, own.term)
            && !own.may_be_other_recovery(view)
    };
    let views = || findings.of(own.cluster).filter(is_same_side);
    let latest = views().max_by_key(|view| (view.is_current(), view.index)).unwrap_or(own);

    // If a peer is alone in its log and others exist, its files are an older copy.
    let is_rolled_back = own.members.len() == 1 || !own.includes(own) && latest.is_current();
    let has_left = !latest.members.contains(&own.peer) || latest.peer != own.peer && !latest.includes(own);
    if is_rolled_back || has_left {
        peers.retain(|(incarnation, _)| own.incarnation() == Some(*incarnation));
        return Vec::new();
    }

    peers.retain(|(_, peer)| latest.members.contains(peer));
    peers.extend(views().filter_map(|view| Some((view.incarnation()?, view.peer.clone()))));
    peers.sort_unstable();
    peers.dedup();
    let unreachable =
        |peer: &PeerId| Some(PeerFailure { peer: peer.clone(), reason: findings.failed.get(peer.node())?.to_string() });
    latest.members.iter().filter_map(unreachable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::testing::findings;
    use crate::protocol::location::testing::{location, peer};
    use crate::types::{Index, Term};

    fn view(node: char, index: u64, members: &str) -> Location {
        Location { index: Index(index), ..location(1, node, Presence::Unconfirmed(Incarnation(node.into())), members) }
    }

    /// The nodes of the peers that a forced deletion through `a` selects, and of the unreachable members.
    fn selected(own_index: u64, others: &[Location], failed: &str) -> [String; 2] {
        let own = view('a', own_index, "abc");
        let mut peers = "abc".chars().map(|node| (Incarnation(node.into()), peer(node))).collect();
        let failures = select_peers(&own, &findings(others.iter().chain([&own]).cloned(), failed), &mut peers);
        [
            peers.iter().map(|(_, peer)| peer.node().host()).collect(),
            failures.iter().map(|failure| failure.peer.node().host()).collect(),
        ]
    }

    #[test]
    fn a_peer_that_has_left_or_never_joined_is_deleted_alone() {
        assert_eq!(selected(1, &[view('b', 1, "abc"), view('c', 5, "bcd")], "d"), ["a", ""]);
        assert_eq!(selected(0, &[view('b', 1, "bc")], ""), ["a", ""]);
    }

    #[test]
    fn a_member_that_is_behind_also_deletes_the_peers_that_have_joined_since() {
        assert_eq!(selected(1, &[view('b', 5, "abde"), view('d', 5, "abde")], "ce"), ["abd", "e"]);
    }

    #[test]
    fn a_peer_from_older_files_is_deleted_alone_although_its_address_is_a_member() {
        let with_ids = |ids: &str, view| Location {
            incarnations: Some(ids.chars().map(|id| Incarnation(id.into())).collect()),
            ..view
        };
        assert_eq!(selected(1, &[with_ids("Abc", view('b', 5, "abc"))], ""), ["a", ""]);

        let live = Location { presence: Presence::Current(Incarnation('b'.into())), ..view('b', 5, "abc") };
        for own in [view('a', 1, "a"), with_ids("bc", view('a', 1, "abc"))] {
            let mut peers = vec![(Incarnation('a'.into()), peer('a'))];
            select_peers(&own, &findings([live.clone()], ""), &mut peers);
            assert_eq!(peers.len(), 1);
        }
    }

    #[test]
    fn another_recovery_of_the_same_cluster_is_spared() {
        let recovered = |view| Location { term: Term(1 << 30), ..view };
        let views = [view('a', 9, "ab"), view('b', 9, "ab"), view('c', 5, "c")].map(recovered);
        let mut peers = Vec::new();
        select_peers(&views[0], &findings(views.clone(), ""), &mut peers);
        assert_eq!(peers.iter().map(|(_, peer)| peer.node().host()).collect::<String>(), "ab");
    }

    #[test]
    fn a_recovered_cluster_is_spared() {
        let recovered = Location { term: Term(u64::MAX), ..view('d', 9, "ad") };
        assert_eq!(selected(1, &[recovered], ""), ["abc", ""]);
    }

    #[test]
    fn a_cluster_ends_only_with_most_of_its_latest_members() {
        let own = view('a', 1, "abc");
        let ends = |others: &[Location]| {
            let found = findings(others.iter().chain([&own]).cloned(), "");
            ends_cluster(&own, &found, |view| view.peer != peer('d'))
        };
        assert!(!ends(&[]), "it might have missed its removal");
        assert!(ends(&[view('b', 1, "abc")]));
        assert!(ends(&[Location { presence: Presence::Deleted, ..view('b', 1, "abc") }]));
        assert!(!ends(&[view('b', 1, "abc"), view('d', 1, "d")]));
        assert!(!ends(&[view('b', 1, "abc"), Location { presence: Presence::Left, ..view('c', 5, "def") }]));
    }
}

//! Decides whether this node has caught up, and whether it should get requests.
//!
//! A follower cannot see how far it is behind, because its leader only tells it of commits that it has. So each peer
//! proves once that it has caught up, by completing a linearizable read as a voter.

use std::collections::BTreeMap;

use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, ProbeResult, Reply};
use crate::replica::Wanted;
use crate::server::node::event_loop::state::{EventLoop, RequestKind};
use crate::server::node::peer::HostedPeer;
use crate::types::Incarnation;

impl EventLoop {
    /// Starts the reads of the peers that have not caught up, and looks at their results.
    pub(super) fn tick_catching_up(&mut self) {
        for (incarnation, mut read) in std::mem::take(&mut self.catching_up) {
            let Some(peer) = self.peers.get_mut(&incarnation) else { continue };
            match read.as_mut().map(oneshot::Receiver::try_recv) {
                Some(Ok(Reply::Access(_))) if peer.votes() => {
                    peer.has_caught_up = true;
                    peer.announce_location();
                    continue;
                }
                Some(Err(TryRecvError::Empty)) => {}
                _ => read = self.begin_catch_up_read(incarnation),
            }
            self.catching_up.insert(incarnation, read);
        }
    }

    /// Why a peer is not ready, if it is not.
    pub(super) fn not_ready(&self, incarnation: Incarnation, peer: &HostedPeer) -> Option<String> {
        self.not_serving(incarnation, peer).or_else(|| peer.write_blockage(&self.full_disks))
    }

    /// Whether every peer that the node should have exists, votes and has caught up.
    pub(super) fn readiness(&self) -> ProbeResult {
        let mut clusters = self.probe_peers(Self::not_ready);
        clusters.extend(self.probe_missing_peers());
        let mut result = ProbeResult::of_all(clusters);

        result.failure = self.stopping().or(self.parts.discovery.uncertainty()).or(result.failure);
        result
    }

    /// Whether the node is of use to a load balancer: it reaches its fleet, one of its clusters serves at least reads, or it
    /// awaits its first.
    pub(super) fn serving(&self, readiness: &ProbeResult) -> ProbeResult {
        // Requests go to the peer that exists, even if a lost one had its name.
        let mut clusters = self.probe_missing_peers();
        clusters.extend(self.probe_peers(Self::not_serving));

        let mut result = ProbeResult { failure: readiness.failure.clone(), clusters };
        let reaches_others = self.parts.coordinator.fleet.as_ref().is_some_and(|fleet| !fleet.answering().is_empty());
        if reaches_others || result.clusters.values().any(Option::is_none) {
            result.failure = self.stopping();
        } else if self.parts.discovery.has_moved_clusters() {
            result.failure.get_or_insert_with(|| "all its clusters have moved to other nodes".to_owned());
        }
        result
    }

    fn stopping(&self) -> Option<String> {
        self.shutdown.as_ref().map(|_| "the node is stopping".to_owned())
    }

    /// Why a peer cannot even serve reads, if it cannot.
    fn not_serving(&self, incarnation: Incarnation, peer: &HostedPeer) -> Option<String> {
        let outage = peer.outage(self.startup_progress.is_waiting(incarnation));
        outage.or_else(|| peer.lag(self.parts.snapshot_transfers.received_by(incarnation)))
    }

    /// Returns why the cluster of each peer fails a probe, as `obstacle` decides.
    fn probe_peers(
        &self,
        obstacle: fn(&Self, Incarnation, &HostedPeer) -> Option<String>,
    ) -> BTreeMap<String, Option<String>> {
        let mut clusters = BTreeMap::new();
        for (name, incarnation) in &self.by_name {
            let being_created = || Some("its peer here is being created".to_owned());
            let peer = self.peers.get(incarnation);
            clusters.insert(name.clone(), peer.map_or_else(being_created, |peer| obstacle(self, *incarnation, peer)));
        }
        clusters
    }

    /// Returns why the cluster of each lost peer fails all probes.
    fn probe_missing_peers(&self) -> BTreeMap<String, Option<String>> {
        let mut clusters = BTreeMap::new();
        for location in self.missing_locations() {
            let others = location.members.iter().filter(|member| **member != location.peer);
            let others: Vec<_> = others.map(ToString::to_string).collect();
            let next = if self.hosted(location.peer.name()).is_some() {
                format!(
                    "another cluster has taken its name; find what is left of the first among {} with `zraft list`, \
                     and move or delete it",
                    others.join(", ")
                )
            } else if location.leader.is_some() {
                "its leader has not replaced it yet".to_owned()
            } else {
                format!("there is no leader among {} to replace it", others.join(", "))
            };
            let reason = format!("the files of its peer here are gone, and {next}");
            clusters.insert(location.peer.name().to_owned(), Some(reason));
        }
        clusters
    }

    /// Returns `None` if a read could prove nothing yet.
    fn begin_catch_up_read(&mut self, incarnation: Incarnation) -> Option<oneshot::Receiver<Reply>> {
        let peer = self.peers.get(&incarnation)?;
        let name = peer.record.peer.name();
        // A read that waits for a starting machine would have a second one built for queries.
        let has_started = !self.startup_progress.is_waiting(incarnation) && peer.replica.raft().leader().is_some();
        if !has_started || !peer.votes() || !peer.applies_entries() || self.by_name.get(name) != Some(&incarnation) {
            return None;
        }

        let name = name.to_owned();
        let (reply, read) = oneshot::channel();
        self.query(&name, None, RequestKind::Access, Wanted::Access, MAX_REQUEST_TIMEOUT_MS, reply.into());
        Some(read)
    }
}

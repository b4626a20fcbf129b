//! The task that learns the members of one cluster.
//!
//! It asks one peer after another until it finds one that is in contact with a leader. That peer's node then holds the
//! next request until the members change. So an idle client learns of new peers as soon as they begin to join.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::connection::node_activity::MAX_WAIT_FOR_TURN;
use crate::client::routing::leader_hint::LeaderHint;
use crate::client::routing::members::view::{ClusterView, MAX_KNOWN_PEERS};
use crate::client::routing::members::{Directory, Members};
use crate::client::routing::polled_status::STATUS_INTERVAL;
use crate::client::{CallError, Client};
use crate::protocol::location::Location;
use crate::transport::Backoff;
use crate::types::{NodeAddr, PeerId};

/// How long a node holds a request while nothing changes.
const WAIT: Duration = Duration::from_secs(30);

/// How often a cluster is polled if its changes are not pushed, and the longest pause between two searches.
const POLL_INTERVAL: Duration = STATUS_INTERVAL;

/// The shortest pause between two searches, before jitter.
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// The node is probed if nothing has arrived for this long. Keepalives are more frequent, so a live node never is.
const PROBE_INTERVAL: Duration = Duration::from_secs(6);

struct Watcher {
    client: Client,
    directory: Weak<Directory>,
    view: ClusterView,
    members: watch::Sender<Vec<PeerId>>,
    push_slots: Arc<Semaphore>,
    /// The peer that the first call asks, and later the leader. Sharing its connection saves a handshake.
    preferred: PeerId,
    hint: Option<Arc<LeaderHint>>,
}

impl Client {
    /// Follows the cluster of these peers, beginning at number `first`, taken modulo their number.
    pub(in crate::client) fn follow(&self, given: Vec<PeerId>, first: usize) -> Members {
        let Some(directory) = self.directory.as_ref().filter(|_| !given.is_empty()) else {
            return watch::channel(given).1;
        };
        let (members, sender) = directory.entry(&given);
        if let Some(sender) = sender {
            let watcher = Watcher {
                client: self.without_directory(),
                directory: Arc::downgrade(directory),
                preferred: given[first % given.len()].clone(),
                hint: self.leader_hint(&given),
                view: ClusterView::new(given),
                members: sender.clone(),
                push_slots: Arc::clone(&directory.push_slots),
            };
            directory.runtime.spawn(async move {
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    () = watcher.run() => {}
                }
            });
        }
        members
    }

    /// Forgets a list that leads to none of these members, as after its cluster was restored on other nodes.
    pub(in crate::client) fn forget_outdated_list(&self, given: &[PeerId], members: &[PeerId]) {
        let Some(directory) = &self.directory else { return };
        let mut clusters = directory.clusters();
        let Some(followed) = clusters.get(given) else { return };
        let known = followed.members.borrow().clone();
        if known != given && !known.iter().any(|peer| members.contains(peer)) {
            clusters.remove(given);
        }
    }

    /// The other nodes to which clusters have moved that this client has found through the `given` ones.
    pub(in crate::client) fn learned_nodes(&self, given: &[NodeAddr]) -> BTreeSet<NodeAddr> {
        let Some(directory) = &self.directory else { return BTreeSet::new() };
        let mut nodes = BTreeSet::new();
        for (peers, followed) in directory.clusters().iter() {
            if peers.iter().map(PeerId::node).eq(given) {
                nodes.extend(followed.members.borrow().iter().map(|member| member.node().clone()));
            }
        }
        nodes.retain(|node| !given.contains(node));
        nodes
    }

    /// Forgets the lists that name one of these peers, which belong to a cluster that was just created.
    pub(in crate::client) fn forget_lists_with(&self, peers: &[PeerId]) {
        if let Some(directory) = &self.directory {
            directory.clusters().retain(|given, _| !given.iter().any(|peer| peers.contains(peer)));
        }
    }
}

impl Watcher {
    async fn run(mut self) {
        let mut failures = 0_u32;
        let mut is_settled = false;
        loop {
            if let Some((peer, location)) = self.search().await {
                failures = 0;
                if !std::mem::replace(&mut is_settled, true) && self.has_switched_cluster().await {
                    continue;
                }
                self.drop_foreign_peers().await;
                self.watch(&peer, location).await;
            } else {
                failures = failures.saturating_add(1);
            }
            sleep(Backoff::new(MIN_PAUSE, POLL_INTERVAL).pause_after(failures)).await;
            if let Some(leader) = self.leader() {
                self.preferred = leader;
            }
        }
    }

    fn leader(&self) -> Option<PeerId> {
        self.hint.as_ref()?.get()
    }

    /// Asks the known peers, and those that they name, until one of them is current.
    async fn search(&mut self) -> Option<(PeerId, Location)> {
        let mut asked = BTreeSet::new();
        let mut is_found = false;
        let mut has_all_answers = true;
        let mut other_clusters = Vec::new();
        while asked.len() < MAX_KNOWN_PEERS {
            let mut candidates = self.view.candidates();
            candidates.retain(|peer| !asked.contains(peer));
            candidates.sort_by_key(|peer| {
                (
                    !self.client.is_connected(peer.node()),
                    !self.client.is_connecting(peer.node()),
                    *peer != self.preferred,
                )
            });
            let Some((preferred, others)) = candidates.split_first_mut() else { break };
            let changes = self.hint.as_deref().map(LeaderHint::changes);
            let connected = self.client.connect_or_follow(preferred, others.to_vec(), MAX_WAIT_FOR_TURN, changes).await;
            let Ok(detour) = connected else {
                asked.insert(preferred.clone());
                has_all_answers = false;
                continue;
            };

            let peer = detour.unwrap_or_else(|| preferred.clone());
            asked.insert(peer.clone());
            let answer = self.ask(&peer, None, Duration::ZERO).await;
            has_all_answers &= answer.is_ok();
            let Ok(Some(location)) = answer else { continue };
            if !self.learn(&location) {
                other_clusters.extend(location.is_current().then_some((peer, location)));
            } else if location.is_current() {
                return Some((peer, location));
            } else {
                is_found |= location.incarnation().is_some();
            }
        }

        if !is_found {
            self.handle_loss(&other_clusters, has_all_answers);
        }
        None
    }

    /// Handles a search that has found no peer of the followed cluster, but these of others.
    fn handle_loss(&mut self, other_clusters: &[(PeerId, Location)], has_all_answers: bool) {
        if other_clusters.iter().any(|(_, location)| self.view.give_way_to(location)) {
            return self.publish();
        }
        let is_superseded = other_clusters.iter().any(|(peer, answer)| self.view.may_be_superseded_by(peer, answer));
        if let Some(directory) = self.directory.upgrade().filter(|_| has_all_answers || is_superseded) {
            directory.forget(&self.members);
        }
    }

    /// Checks the first cluster that was found against the other given peers, unless they are all its members.
    async fn has_switched_cluster(&mut self) -> bool {
        if self.view.unconfirmed().is_empty() {
            return false;
        }
        let answers = self.client.locate_all(self.view.given().to_vec()).await;
        self.view.follow_majority(&answers)
    }

    /// Asks the given peers that are not members. Those of another cluster must not get this one's requests.
    async fn drop_foreign_peers(&mut self) {
        for (peer, location) in self.client.locate_all(self.view.unconfirmed()).await {
            if self.view.drop_if_foreign(&peer, &location) {
                tracing::warn!(%peer, "ignoring a peer that belongs to another cluster than the rest of its list");
                self.publish();
            }
        }
    }

    /// Learns each change from one peer, for as long as that peer is current.
    async fn watch(&mut self, peer: &PeerId, mut known: Location) {
        loop {
            let slot = Arc::clone(&self.push_slots).try_acquire_owned();
            if slot.is_err() {
                sleep(POLL_INTERVAL).await;
            }
            let wait = if slot.is_ok() { WAIT } else { Duration::ZERO };
            let asked_at = Instant::now();
            let Ok(Some(location)) = self.ask(peer, Some(known.clone()), wait).await else { return };
            if !self.learn(&location) || !location.is_current() {
                return;
            }

            // Move to the leader if the client is connected to it anyway, so that this connection can close.
            if self.leader().is_some_and(|leader| leader != *peer && self.client.is_connected(leader.node())) {
                return;
            }

            // A node that answers early must not cause a busy loop. Otherwise the next request carries the ACK.
            if location.is_equivalent(&known) {
                sleep_until(asked_at + MIN_PAUSE).await;
            }
            known = location;
        }
    }

    /// Returns `None` if the node knows nothing of the peer.
    async fn ask(&self, peer: &PeerId, known: Option<Location>, wait: Duration) -> Result<Option<Location>, CallError> {
        let connection = self.client.node_connection(peer.node(), Client::SILENCE_TIMEOUT).await?;
        connection.multiplexed.probe();
        connection.while_available(PROBE_INTERVAL, self.client.locate_after(peer, known, wait)).await
    }

    /// Returns whether the location is that of the followed cluster.
    fn learn(&mut self, location: &Location) -> bool {
        let is_followed = self.view.learn(location);
        self.publish();
        is_followed
    }

    fn publish(&self) {
        let peers = self.view.peers();
        if *self.members.borrow() != peers {
            if let Some(hint) = &self.hint {
                hint.clear_if(|leader| !peers.contains(leader));
            }
            self.members.send_replace(peers);
        }
    }
}

//! The task that learns the members of one cluster.
//!
//! It asks one peer after another until it finds one that is in contact with a leader. That peer's node then holds the
//! next request until the members change. So an idle client learns of new peers as soon as they begin to join.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use crate::client::Client;
use crate::client::attempts::pause_after;
use crate::client::members::Members;
use crate::client::members::view::{ClusterView, MAX_KNOWN_PEERS};
use crate::protocol::location::Location;
use crate::types::PeerId;

/// How long a node holds a request while nothing changes.
const WAIT: Duration = Duration::from_secs(30);

/// How often a cluster is polled if its changes are not pushed, and the longest pause between two searches.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The shortest pause between two searches.
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// The node is probed if nothing has arrived for this long. Keepalives are more frequent, so a live node never is.
const PROBE_INTERVAL: Duration = Duration::from_millis(2500);

struct Watcher {
    client: Client,
    view: ClusterView,
    members: watch::Sender<Vec<PeerId>>,
    push_slots: Arc<Semaphore>,
    /// The peer that the first call asks. Sharing its connection saves a handshake.
    first: PeerId,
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
                first: given[first % given.len()].clone(),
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
}

impl Watcher {
    async fn run(mut self) {
        let mut failures = 0_u32;
        loop {
            if let Some((peer, location)) = self.search().await {
                failures = 0;
                self.watch(&peer, location).await;
            } else {
                failures = failures.saturating_add(1);
            }
            sleep(pause_after(failures, MIN_PAUSE, POLL_INTERVAL)).await;
        }
    }

    /// Asks the known peers, and those that they name, until one of them is current.
    async fn search(&mut self) -> Option<(PeerId, Location)> {
        let mut asked = BTreeSet::new();
        let mut is_found = false;
        let mut other_cluster = None;
        while asked.len() < MAX_KNOWN_PEERS {
            let mut candidates = self.view.candidates();
            candidates.retain(|peer| !asked.contains(peer));
            candidates.sort_by_key(|peer| (!self.client.is_connected(peer.node()), *peer != self.first));
            let Some((preferred, others)) = candidates.split_first() else { break };
            let connected = self.client.connect_or_detour(preferred, others.to_vec(), Client::SILENCE_TIMEOUT).await;
            let Ok(detour) = connected else {
                asked.insert(preferred.clone());
                continue;
            };

            let peer = detour.unwrap_or_else(|| preferred.clone());
            asked.insert(peer.clone());
            let Some(location) = self.ask(&peer, None, Duration::ZERO).await else { continue };
            if !self.learn(&location) {
                other_cluster = other_cluster.or(location.is_current().then_some(location));
            } else if location.is_current() {
                return Some((peer, location));
            } else {
                is_found |= location.incarnation().is_some();
            }
        }

        if let Some(successor) = other_cluster.filter(|_| !is_found) {
            self.view.give_way_to(&successor);
        }
        None
    }

    /// Learns each change from one peer, for as long as that peer is current.
    async fn watch(&mut self, peer: &PeerId, mut known: Location) {
        loop {
            let slot = Arc::clone(&self.push_slots).try_acquire_owned();
            if slot.is_err() {
                sleep(POLL_INTERVAL).await;
            }
            let wait = if slot.is_ok() { WAIT } else { Duration::ZERO };
            let Some(location) = self.ask(peer, Some(known.clone()), wait).await else { return };
            if !self.learn(&location) || !location.is_current() {
                return;
            }

            // A node that answers early must not cause a busy loop.
            if location.is_equivalent(&known) {
                sleep(MIN_PAUSE).await;
            }
            known = location;
        }
    }

    /// Returns `None` if the node knows nothing of the peer, or becomes unavailable.
    async fn ask(&self, peer: &PeerId, known: Option<Location>, wait: Duration) -> Option<Location> {
        let connection = self.client.node_connection(peer.node(), Client::SILENCE_TIMEOUT).await.ok()?;
        connection.multiplexed.probe();
        tokio::select! {
            biased;
            location = self.client.locate_after(peer, known, wait) => location.ok()?,
            () = connection.unavailable(PROBE_INTERVAL) => None,
        }
    }

    /// Returns whether the location is that of the followed cluster.
    fn learn(&mut self, location: &Location) -> bool {
        let is_followed = self.view.learn(location);
        let peers = self.view.peers();
        if *self.members.borrow() != peers {
            self.members.send_replace(peers);
        }
        is_followed
    }
}

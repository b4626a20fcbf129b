//! A node's view of its fleet: the nodes that have found each other through `seed_nodes`, and the names that they hold.
//!
//! There is no directory. Each node polls all others (`polling`), and keeps their answers as hints (`table`). A hint is
//! enough to send a request on its way. To say that a name does not exist, or to take one, a node polls them all again.
//!
//! # How a fleet works
//!
//! - **Two fleets** stay apart through their *origins*: random numbers that nodes share only by way of a seed
//!   (`fleet/table.rs`).
//! - **A new name** is first reserved on the cluster's own nodes, and then looked for on all others
//!   (`node/coordinator/names.rs`). Of two creations, at least one sees the other's reservation. No other node has to
//!   remember anything, so a restart breaks no promise.
//! - **A QUIC client** gets `NotLeader` with a member (`node/event_loop/fleet.rs`). If it cannot reach that, it opens
//!   its streams through a connected node, which copies their bytes (`client/connection/path.rs`, `node/rpc/relay`).
//! - **An HTTP call** is forwarded as at a follower, with the cluster's ID appended to the peer's name. A request that
//!   waits at a member keeps the caller's admission up to date (`http/api/remote.rs`).
//! - **Plans** are a pure function of the nodes' status (`placement`). The client carries them out
//!   (`client/admin/fleet`).
//! - **Nodes publish the names** of their archive targets, endpoints and webhooks (`protocol/resources.rs`). Plans and
//!   the choice of leaders use them.
//! - **A deletion that misses a node** is recorded and passed between nodes (`deletions`). The peers that it covers
//!   become *leftovers* (`node/event_loop/leftovers.rs`).

mod polling;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

pub(crate) use table::{ClaimRefusal, Saved};

use crate::client::Client;
use crate::feature_level::FeatureLevel;
use crate::protocol::fleet::{CatalogEntry, FleetNode, Lookup, NodeFacts, NodeState, Poll, PollAnswer, PollExtension};
use crate::protocol::resources::{NodeResources, Resource};
use crate::server::deletions::Deletions;
use crate::server::fleet::table::Table;
use crate::transport::Endpoint;
use crate::types::{ClusterId, Digest, NodeAddr, PeerId};

/// How long a lookup waits for the other nodes. Clients give a node three seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(2500);

/// How long anything else waits for them. A poll has its own, shorter limit.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a claim polls all nodes until their rosters agree.
const CLAIM_ROUNDS: usize = 4;

/// How long, and for how many names, a node remembers that a client has asked for one that it does not know.
const MISS_KEPT: Duration = Duration::from_secs(3);
const MAX_MISSES: usize = 1024;

/// The settings with which a node joins its fleet.
pub(crate) struct FleetConfig {
    pub(crate) node: NodeAddr,
    pub(crate) seeds: BTreeSet<NodeAddr>,
    /// How long a node that has met no other waits to be polled.
    pub(crate) grace: Duration,
    pub(crate) zone: Option<String>,
    pub(crate) level: FeatureLevel,
    pub(crate) resources: NodeResources,
    pub(crate) deletions: Deletions,
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Fleet(Arc<Shared>);

struct Shared {
    node: NodeAddr,
    endpoint: Endpoint,
    client: Client,
    table: Mutex<Table>,
    deletions: Deletions,
    /// When each unknown name was first asked for. Polls that began later can prove that it does not exist.
    misses: Mutex<BTreeMap<String, Instant>>,
    claims: AtomicUsize,
    /// Until then, a node that has met no other might be one that has lost its files, and waits to be polled.
    settles_at: Instant,
    /// Each node is to be polled after this time.
    wanted: watch::Sender<Instant>,
    /// Signals each change of the table.
    changed: watch::Sender<()>,
}

/// Counts a claim while it exists.
struct Claim<'a>(&'a AtomicUsize);

impl Fleet {
    /// Starts from the saved hints. The node polls no others until [`run`](Self::run).
    pub(crate) fn new(config: FleetConfig, endpoint: Endpoint, saved: Saved) -> Result<Self, getrandom::Error> {
        let FleetConfig { node, seeds, grace, zone, level, resources, deletions } = config;
        let mut table = Table::new(node.clone(), &seeds, saved, getrandom::u64()?);
        let architecture = std::env::consts::ARCH.to_owned();
        let facts = NodeFacts { zone, architecture, level: Some(level), ..NodeFacts::default() };
        *table.facts_mut(&node).expect("a table has its own node") = facts;
        table.set_resources(&node, Some(resources));

        Ok(Self(Arc::new(Shared {
            node,
            client: Client::on_endpoint(endpoint.clone()),
            endpoint,
            table: Mutex::new(table),
            deletions,
            misses: Mutex::default(),
            claims: AtomicUsize::new(0),
            settles_at: Instant::now() + grace,
            wanted: watch::Sender::new(Instant::now()),
            changed: watch::Sender::default(),
        })))
    }

    /// Reaches the other nodes, with this node's certificate.
    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    /// Whether the table has changed since [`take_hints`](Self::take_hints).
    pub(crate) fn has_unsaved_hints(&self) -> bool {
        self.table().is_unsaved
    }

    /// Returns the part of the table that survives a restart, which then counts as saved.
    pub(crate) fn take_hints(&self) -> Saved {
        let mut table = self.table();
        table.is_unsaved = false;
        table.saved()
    }

    /// Sets the names that this node holds.
    pub(crate) fn publish(&self, entries: BTreeSet<CatalogEntry>) {
        self.change(|table| table.publish(entries));
    }

    /// Changes what this node says about itself.
    pub(crate) fn set_facts(&self, change: impl FnOnce(&mut NodeFacts)) {
        change(self.table().facts_mut(&self.0.node).expect("a table has its own node"));
    }

    pub(crate) fn contains(&self, node: &NodeAddr) -> bool {
        self.table().contains(node)
    }

    pub(crate) fn own_state(&self) -> NodeState {
        self.table().state_of(&self.0.node)
    }

    /// The nodes that the configured seeds stand for, without this one and those that were drained.
    pub(crate) fn seed_nodes(&self) -> BTreeSet<NodeAddr> {
        self.table().seed_nodes()
    }

    /// The other nodes that have answered their last poll.
    pub(crate) fn answering(&self) -> BTreeSet<NodeAddr> {
        self.table().answering().map(|(node, _)| node.clone()).collect()
    }

    /// The other nodes and `more`, without the drained and the forgotten ones, for which nothing waits.
    pub(crate) fn awaited_nodes(&self, more: BTreeSet<NodeAddr>) -> BTreeSet<NodeAddr> {
        self.table().awaited_nodes(more)
    }

    /// The clusters that hold a name, each with one of its nodes.
    pub(crate) fn clusters_named(&self, name: &str) -> BTreeMap<ClusterId, NodeAddr> {
        self.table().clusters_named(name)
    }

    /// The silent nodes that had a peer of this cluster at their last answer.
    pub(crate) fn silent_holders(&self, cluster: ClusterId) -> BTreeSet<NodeAddr> {
        self.table().silent_holders(cluster)
    }

    /// The zone of each node, including this one. Drained nodes that have stopped are left out.
    pub(crate) fn zones(&self) -> BTreeMap<NodeAddr, Option<String>> {
        self.table().zones()
    }

    /// The nodes that could take over a cluster from one with this many `leaders`, and how many they lead.
    pub(crate) fn lighter_nodes(&self, leaders: u64) -> BTreeMap<NodeAddr, u64> {
        let table = self.table();
        let is_lighter = |(node, facts): &(&NodeAddr, &NodeFacts)| {
            facts.may_lead && facts.leaders.saturating_add(2) <= leaders && table.state_of(node) == NodeState::Active
        };
        table.answering().filter(is_lighter).map(|(node, facts)| (node.clone(), facts.leaders)).collect()
    }

    /// Those of `used` that the node of a peer lacks. `None` if it has not said what it has.
    pub(crate) fn lacking<'a>(&self, peer: &PeerId, used: &'a BTreeSet<Resource>) -> Option<Vec<&'a Resource>> {
        Some(self.table().resources(peer.node())?.lacking(peer.name(), used))
    }

    /// Counts a leader that was handed to a node, until that node's next answer.
    pub(crate) fn count_leader(&self, node: &NodeAddr) {
        self.table().facts_mut(node).into_iter().for_each(|facts| facts.leaders += 1);
    }

    pub(crate) fn answer_poll(&self, poll: Poll) -> Option<PollAnswer> {
        if poll.is_claim {
            self.misses().clear();
        }
        self.change(|table| table.answer(poll))
    }

    pub(crate) fn poll_extension(&self, known_resources: Option<Digest>) -> PollExtension {
        let table = self.table();
        let is_known = table.resources_digest(&self.0.node) == known_resources;
        let resources = if is_known { None } else { table.resources(&self.0.node).cloned() };
        PollExtension { resources, deletions_digest: table.deletions.digest() }
    }

    /// Polls all nodes, and lists them.
    pub(crate) async fn nodes(&self) -> Vec<FleetNode> {
        self.refresh(true).await;
        self.table().list()
    }

    /// Changes the state of a node, and tells the others. Returns false if the node is unknown.
    pub(crate) async fn mark(&self, node: &NodeAddr, state: NodeState) -> bool {
        // This record must outrank any that another node has.
        self.refresh(false).await;
        let is_known = self.change(|table| table.mark(node, state));
        self.refresh(false).await;
        is_known
    }

    /// Whether the hints have a cluster of this name, or that one cluster.
    pub(crate) fn has_heard_of(&self, name: &str, cluster: Option<ClusterId>) -> bool {
        matches!(self.table().lookup(name, cluster), Lookup::Found { .. })
    }

    /// Looks for a name without waiting. Returns `None` while the other nodes are being asked: call it again soon.
    pub(crate) fn try_find(&self, name: &str, cluster: Option<ClusterId>) -> Option<Lookup> {
        let hint = self.table().lookup(name, cluster);
        if leads_somewhere(&hint) {
            return Some(hint);
        }

        let (now, mut misses) = (Instant::now(), self.misses());
        if misses.len() >= MAX_MISSES {
            misses.retain(|_, since| now < *since + MISS_KEPT);
        }
        if misses.len() >= MAX_MISSES {
            misses.pop_first();
        }
        let since = misses.entry(name.to_owned()).or_insert(now);
        if now >= *since + MISS_KEPT {
            *since = now;
        }
        self.want_polls(*since);

        // The lock on the misses is still held, so no claim can have come in between.
        let table = self.table();
        (table.is_fresh(*since, false) && !self.is_settling(&table)).then(|| table.lookup(name, cluster))
    }

    /// Looks for a name. Asks the other nodes, unless the hints lead to it.
    pub(crate) async fn find(&self, name: &str) -> Lookup {
        let hint = self.table().lookup(name, None);
        if leads_somewhere(&hint) { hint } else { self.find_afresh(name).await }
    }

    /// Like [`find`](Self::find), but always asks the other nodes.
    pub(crate) async fn find_afresh(&self, name: &str) -> Lookup {
        let is_fresh = timeout(LOOKUP_TIMEOUT, self.refresh(false)).await.unwrap_or(false);
        let table = self.table();
        match table.lookup(name, None) {
            Lookup::Absent if self.is_settling(&table) => {
                Lookup::Unknown("this node has just started, and waits to hear from others (ready_grace_ms)".to_owned())
            }
            Lookup::Absent if !is_fresh => {
                Lookup::Unknown(format!("the other nodes are slow to say where '{name}' is"))
            }
            lookup => lookup,
        }
    }

    /// Checks that all nodes agree that a cluster may have these names. To rule out a concurrent creation, the cluster must
    /// have reserved them on its own nodes.
    pub(crate) async fn claim(
        &self,
        names: &BTreeSet<String>,
        cluster: ClusterId,
        skips_silent: bool,
    ) -> Result<(), ClaimRefusal> {
        let mut changed = self.0.changed.subscribe();
        drop(timeout_at(self.0.settles_at, changed.wait_for(|()| self.table().has_met_another())).await);

        self.0.claims.fetch_add(1, Ordering::SeqCst);
        let _claim = Claim(&self.0.claims);
        self.misses().clear();

        let mut result = Ok(());
        for _ in 0..CLAIM_ROUNDS {
            let since = Instant::now();
            self.refresh(true).await;
            let table = self.table();
            // A node can join between the end of the polls and this check.
            result = if table.is_fresh(since, true) {
                table.check_claim(names, cluster, skips_silent)
            } else {
                Err(ClaimRefusal::Slow)
            };
            if !matches!(result, Err(ClaimRefusal::OtherRoster(_) | ClaimRefusal::Slow)) {
                break;
            }
        }
        result
    }

    /// Has all nodes polled, and returns whether that has ended in time.
    async fn refresh(&self, retries_silent: bool) -> bool {
        let (since, mut changed) = (Instant::now(), self.0.changed.subscribe());
        self.want_polls(since);
        let waiting = changed.wait_for(|()| self.table().is_fresh(since, retries_silent));
        timeout(REFRESH_TIMEOUT, waiting).await.is_ok()
    }

    fn is_settling(&self, table: &Table) -> bool {
        !table.has_met_another() && Instant::now() < self.0.settles_at
    }

    fn want_polls(&self, since: Instant) {
        self.0.wanted.send_if_modified(|wanted| since > std::mem::replace(wanted, since.max(*wanted)));
    }

    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let result = change(&mut self.table());
        self.0.changed.send_replace(());
        result
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        let mut table = self.0.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.deletions = self.0.deletions.list();
        table
    }

    fn misses(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.0.misses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn leads_somewhere(hint: &Lookup) -> bool {
    matches!(hint, Lookup::Found { answering, .. } if !answering.is_empty())
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

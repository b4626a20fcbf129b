//! What one node knows about its fleet. It does no I/O, and takes the time as an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::codec;
use crate::protocol::fleet::{
    Catalog, CatalogEntry, FleetNode, Lookup, NodeFacts, NodeRecord, NodeState, Origins, Poll, PollAnswer, Roster,
};
use crate::protocol::resources::NodeResources;
use crate::server::deletions::DeletionList;
use crate::types::{ClusterId, Digest, NodeAddr};

/// Maximum number of nodes in a fleet. Forgotten ones make room for new ones.
pub(crate) const MAX_NODES: usize = 1024;

/// Maximum number of a fleet's origins, and of the unreached seeds that count for each other node.
const MAX_ORIGINS: usize = 8;
const MAX_UNREACHED: usize = 16;

const NOT_ASKED: &str = "it has not answered since this node started";

pub(super) struct Table {
    own: NodeAddr,
    /// Empty until the node has met another.
    origins: Origins,
    /// Becomes the origin if that node has none either.
    random: u64,
    roster: Roster,
    roster_digest: Digest,
    /// Each configured seed, and the nodes that have answered at it. `None` until one has.
    seeds: BTreeMap<NodeAddr, Option<BTreeSet<NodeAddr>>>,
    /// All nodes of the roster that are not forgotten, including this one.
    nodes: BTreeMap<NodeAddr, Known>,
    /// The catalogs by name: the cluster, the node, and whether the peer is hosted.
    by_name: BTreeMap<String, BTreeSet<(ClusterId, NodeAddr, bool)>>,
    /// They outrank the catalogs of the nodes that they have missed.
    pub(super) deletions: Arc<DeletionList>,
    /// Whether [`Saved`] would differ from the last one.
    pub(super) is_unsaved: bool,
}

#[derive(Default)]
struct Known {
    facts: NodeFacts,
    catalog: Catalog,
    /// With their digest. `None` until the node has answered, and for version 0.3.0.
    resources: Option<(NodeResources, Digest)>,
    /// That of its roster, at its last answer.
    roster_digest: Option<Digest>,
    unreached: BTreeSet<NodeAddr>,
    /// When the last poll that has ended began.
    polled_at: Option<Instant>,
    /// Why that poll has failed.
    failure: Option<String>,
}

/// The part of the table that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub(crate) origins: Origins,
    pub(crate) roster: Roster,
    pub(crate) seeds: BTreeMap<NodeAddr, BTreeSet<NodeAddr>>,
    pub(crate) nodes: BTreeMap<NodeAddr, (NodeFacts, Catalog)>,
}

/// Why a name cannot be taken.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClaimRefusal {
    Taken { name: String, node: NodeAddr },
    Silent { node: NodeAddr, reason: String },
    OtherRoster(NodeAddr),
    Slow,
}

impl Table {
    pub(super) fn new(own: NodeAddr, seeds: &BTreeSet<NodeAddr>, mut saved: Saved, random: u64) -> Self {
        let seeds = seeds.iter().filter(|seed| **seed != own).map(|seed| (seed.clone(), saved.seeds.remove(seed)));
        let mut table = Self {
            own: own.clone(),
            origins: saved.origins,
            random,
            roster: Roster::new(),
            roster_digest: Digest::default(),
            seeds: seeds.collect(),
            nodes: BTreeMap::new(),
            by_name: BTreeMap::new(),
            deletions: Arc::default(),
            is_unsaved: false,
        };

        saved.roster.entry(own.clone()).or_default();
        table.merge(saved.roster);
        for (node, (facts, catalog)) in saved.nodes {
            if let Some(known) = table.nodes.get_mut(&node) {
                known.facts = facts;
                table.set_catalog(&node, catalog);
            }
        }
        table.set_catalog(&own, Catalog { version: random, entries: BTreeSet::new() });
        table
    }

    pub(super) fn saved(&self) -> Saved {
        let seeds = self.seeds.iter().filter_map(|(seed, nodes)| Some((seed.clone(), nodes.clone()?)));
        let nodes = self.others().map(|(node, known)| (node.clone(), (known.facts.clone(), known.catalog.clone())));
        Saved {
            origins: self.origins.clone(),
            roster: self.roster.clone(),
            seeds: seeds.collect(),
            nodes: nodes.collect(),
        }
    }

    /// The other nodes that are not forgotten.
    pub(super) fn other_nodes(&self) -> impl Iterator<Item = &NodeAddr> {
        self.others().map(|(node, _)| node)
    }

    /// Those that have answered their last poll.
    pub(super) fn answering(&self) -> impl Iterator<Item = (&NodeAddr, &NodeFacts)> {
        self.others().filter(|(_, known)| known.silence().is_none()).map(|(node, known)| (node, &known.facts))
    }

    pub(super) fn awaited_nodes(&self, more: BTreeSet<NodeAddr>) -> BTreeSet<NodeAddr> {
        self.other_nodes().cloned().chain(more).filter(|node| self.state_of(node) < NodeState::Drained).collect()
    }

    pub(super) fn clusters_named(&self, name: &str) -> BTreeMap<ClusterId, NodeAddr> {
        let hosted = self.holders(name).filter(|(.., is_hosted)| *is_hosted);
        hosted.map(|(cluster, node, _)| (*cluster, node.clone())).collect()
    }

    pub(super) fn silent_holders(&self, cluster: ClusterId) -> BTreeSet<NodeAddr> {
        let silent = self.others().filter(|(_, known)| known.silence().is_some());
        let holders = silent.filter(|(_, known)| known.catalog.entries.iter().any(|entry| entry.cluster == cluster));
        holders.map(|(node, _)| node.clone()).collect()
    }

    pub(super) fn contains(&self, node: &NodeAddr) -> bool {
        self.nodes.contains_key(node)
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn state_of(&self, node: &NodeAddr) -> NodeState {
        self.roster.get(node).map_or(NodeState::Active, |record| record.state)
    }

    pub(super) fn facts_mut(&mut self, node: &NodeAddr) -> Option<&mut NodeFacts> {
        Some(&mut self.nodes.get_mut(node)?.facts)
    }

    pub(super) fn resources(&self, node: &NodeAddr) -> Option<&NodeResources> {
        Some(&self.nodes.get(node)?.resources.as_ref()?.0)
    }

    pub(super) fn resources_digest(&self, node: &NodeAddr) -> Option<Digest> {
        Some(self.nodes.get(node)?.resources.as_ref()?.1)
    }

    pub(super) fn set_resources(&mut self, node: &NodeAddr, resources: Option<NodeResources>) {
        if let Some(known) = self.nodes.get_mut(node) {
            let digest = Digest::of(&codec::encode(&resources));
            known.resources = resources.map(|resources| (resources, digest));
        }
    }

    /// The nodes that the seeds stand for, without those that no cluster counts on.
    pub(super) fn seed_nodes(&self) -> BTreeSet<NodeAddr> {
        let nodes = self.seeds.iter().flat_map(|(seed, found)| found.clone().unwrap_or_else(|| [seed.clone()].into()));
        nodes.filter(|node| *node != self.own && self.state_of(node) < NodeState::Drained).collect()
    }

    /// The seeds that no poll reaches: new ones, names of several nodes, and nodes that are in no fleet.
    pub(super) fn unlisted_seeds(&self) -> Vec<NodeAddr> {
        self.seeds.keys().filter(|seed| !self.roster.contains_key(seed)).cloned().collect()
    }

    pub(super) fn seed_answered(&mut self, seed: &NodeAddr, nodes: BTreeSet<NodeAddr>) {
        let found = Some(nodes);
        self.is_unsaved |= self.seeds.insert(seed.clone(), found.clone()) != Some(found);
    }

    pub(super) fn has_met_another(&self) -> bool {
        !self.origins.is_empty()
    }

    /// Whether the node has found its fleet, as far as it can tell.
    pub(super) fn has_joined(&self) -> bool {
        self.len() > 1 && self.own_unreached().next().is_none()
    }

    /// All nodes, and the seeds that have never answered.
    pub(super) fn list(&self) -> Vec<FleetNode> {
        let describe = |node: &NodeAddr, known: &Known| FleetNode {
            node: node.clone(),
            state: self.state_of(node),
            silence: known.silence().filter(|_| *node != self.own).map(str::to_owned),
            facts: known.facts.clone(),
            names: self.names_on(node, known),
        };
        let unknown = |seed| Known { failure: Some(self.why_unreached(seed)), ..Known::default() };
        let seeds = self.unreached_seeds().into_iter().map(|seed| describe(seed, &unknown(seed)));
        self.nodes.iter().map(|(node, known)| describe(node, known)).chain(seeds).collect()
    }

    pub(super) fn zones(&self) -> BTreeMap<NodeAddr, Option<String>> {
        let nodes = self.nodes.iter().filter(|(node, _)| self.counts(node));
        nodes.map(|(node, known)| (node.clone(), known.facts.zone.clone())).collect()
    }

    pub(super) fn publish(&mut self, entries: BTreeSet<CatalogEntry>) {
        let own = self.own.clone();
        let Catalog { version, entries: before } = &self.nodes[&own].catalog;
        if *before != entries {
            self.set_catalog(&own, Catalog { version: version.wrapping_add(1), entries });
        }
    }

    /// Changes the state of a node. Returns false if it is unknown.
    pub(super) fn mark(&mut self, node: &NodeAddr, state: NodeState) -> bool {
        if !self.roster.contains_key(node) && !self.seeds.contains_key(node) && !self.unreached_seeds().contains(node) {
            return false;
        }
        let version = self.roster.get(node).map_or(0, |record| record.version).saturating_add(1);
        self.merge([(node.clone(), NodeRecord { version, state })].into());
        true
    }

    pub(super) fn poll_for(&self, node: &NodeAddr, is_claim: bool) -> Poll {
        let known = self.nodes.get(node);
        let has_same_roster = known.is_some_and(|known| known.roster_digest == Some(self.roster_digest));
        let is_seed = self.seeds.iter().any(|(seed, found)| seed == node || found.iter().any(|it| it.contains(node)));
        Poll {
            origins: self.origins.clone(),
            // The address of a drained node might have gone to another fleet.
            is_seed: is_seed && self.state_of(node) < NodeState::Drained,
            roster_digest: self.roster_digest,
            roster: (!has_same_roster).then(|| self.roster.clone()),
            catalog_version: known.map_or(0, |known| known.catalog.version),
            is_claim,
        }
    }

    /// Returns `None` if the sender is of another fleet, or if this node cannot tell yet.
    pub(super) fn answer(&mut self, poll: Poll) -> Option<PollAnswer> {
        // A first node that has lost its disk has no seed that could lead it back.
        let is_alone = self.origins.is_empty() && self.own_unreached().next().is_none();
        if !poll.is_seed && !is_alone && self.origins.is_disjoint(&poll.origins) {
            return None;
        }
        let is_first_meeting = self.origins.is_empty() && poll.origins.is_empty();
        self.add_origins(if is_first_meeting { [self.random].into() } else { poll.origins });

        self.merge(poll.roster.unwrap_or_default());
        let Known { facts, catalog, .. } = &self.nodes[&self.own];
        Some(PollAnswer {
            origins: self.origins.clone(),
            unreached: self.own_unreached().take(MAX_UNREACHED).cloned().collect(),
            roster_digest: self.roster_digest,
            roster: (poll.roster_digest != self.roster_digest).then(|| self.roster.clone()),
            catalog: (poll.catalog_version != catalog.version).then(|| catalog.clone()),
            facts: facts.clone(),
        })
    }

    /// Records the result of a poll that `began` at that time.
    pub(super) fn polled(&mut self, node: &NodeAddr, began: Instant, result: Result<PollAnswer, String>) {
        let mut answer = result;
        if let Ok(answer) = &mut answer {
            self.add_origins(std::mem::take(&mut answer.origins));
            self.merge(answer.roster.take().unwrap_or_default());
        }
        // A first contact can overlap with a regular poll.
        let is_latest = |known: &&mut Known| known.polled_at.is_none_or(|at| at <= began);
        let Some(known) = self.nodes.get_mut(node).filter(is_latest) else { return };

        known.polled_at = Some(began);
        match answer {
            Ok(PollAnswer { unreached, roster_digest, catalog, facts, .. }) => {
                known.unreached = unreached.into_iter().take(MAX_UNREACHED).collect();
                self.is_unsaved |= known.facts.zone != facts.zone;
                (known.roster_digest, known.facts, known.failure) = (Some(roster_digest), facts, None);
                catalog.into_iter().for_each(|catalog| self.set_catalog(node, catalog));
            }
            // It might come back with an empty disk.
            Err(reason) => (known.roster_digest, known.unreached, known.failure) = (None, [].into(), Some(reason)),
        }
    }

    /// Whether each node has ended a poll that began at `since` or later. Unless `retries_silent` is set, those that have
    /// failed their last poll are not waited for.
    pub(super) fn is_fresh(&self, since: Instant, retries_silent: bool) -> bool {
        self.others().all(|(node, known)| {
            let is_waited_for = known.failure.is_none() || retries_silent && self.state_of(node) < NodeState::Drained;
            !is_waited_for || known.polled_at.is_some_and(|at| at >= since)
        })
    }

    /// Looks for a name, or only for one cluster of that name. Any result but `Found` needs a [fresh](Self::is_fresh) table.
    pub(super) fn lookup(&self, name: &str, wanted: Option<ClusterId>) -> Lookup {
        let mut clusters: BTreeMap<ClusterId, BTreeSet<NodeAddr>> = BTreeMap::new();
        let mut is_reserved = false;
        for (cluster, node, is_hosted) in self.holders(name).filter(|it| wanted.is_none_or(|wanted| wanted == it.0)) {
            if *is_hosted {
                clusters.entry(*cluster).or_default().insert(node.clone());
            }
            is_reserved |= !is_hosted;
        }

        // A leftover hides no successor, even if its node has yet to learn of the deletion, or is too old to.
        let is_live = |cluster: &ClusterId, nodes: &BTreeSet<NodeAddr>| {
            nodes.iter().any(|node| !self.deletions.has_missed(*cluster, node))
        };
        if clusters.iter().any(|(cluster, nodes)| is_live(cluster, nodes)) {
            clusters.retain(|cluster, nodes| is_live(cluster, nodes));
        }

        if clusters.len() > 1 {
            let describe = |(cluster, nodes): (&ClusterId, &BTreeSet<NodeAddr>)| {
                format!("{cluster} on {}", Vec::from_iter(nodes.iter().map(NodeAddr::as_str)).join(", "))
            };
            let all = Vec::from_iter(clusters.iter().map(describe)).join(", and ");
            return Lookup::Ambiguous(format!(
                "several clusters are named '{name}': {all}; ask a node of the one that you mean, and delete the other"
            ));
        }
        if let Some((cluster, nodes)) = clusters.pop_first() {
            let answers = |node: &&NodeAddr| **node != self.own && self.nodes[*node].silence().is_none();
            return Lookup::Found { cluster, answering: nodes.iter().filter(answers).cloned().collect(), nodes };
        }
        if is_reserved {
            return Lookup::Unknown(format!("the cluster '{name}' is being created"));
        }
        match self.needed_but_silent().next() {
            Some((node, _)) => {
                Lookup::Unknown(format!("no node that answers has '{name}', and {node} does not answer"))
            }
            None => Lookup::Absent,
        }
    }

    /// Checks in a [fresh](Self::is_fresh) table that every node agrees that a cluster may have these names.
    ///
    /// The cluster must have reserved them first. Of two clusters that do this for one name, at least one then sees the
    /// other. The rosters must be equal, because they could otherwise each have asked nodes that the other has not.
    pub(super) fn check_claim(
        &self,
        names: &BTreeSet<String>,
        cluster: ClusterId,
        skips_silent: bool,
    ) -> Result<(), ClaimRefusal> {
        for name in names {
            if let Some((_, node, _)) = self.holders(name).find(|(other, ..)| *other != cluster) {
                return Err(ClaimRefusal::Taken { name: name.clone(), node: node.clone() });
            }
        }
        if let Some((node, reason)) = self.needed_but_silent().next().filter(|_| !skips_silent) {
            return Err(ClaimRefusal::Silent { node: node.clone(), reason });
        }
        let differs = |(_, known): &(_, &Known)| known.roster_digest.is_some_and(|digest| digest != self.roster_digest);
        self.others().find(differs).map_or(Ok(()), |(node, _)| Err(ClaimRefusal::OtherRoster(node.clone())))
    }

    fn others(&self) -> impl Iterator<Item = (&NodeAddr, &Known)> {
        self.nodes.iter().filter(|(node, _)| **node != self.own)
    }

    /// The entries for a name.
    fn holders(&self, name: &str) -> impl Iterator<Item = &(ClusterId, NodeAddr, bool)> {
        let holders = self.by_name.get(name).into_iter().flatten();
        holders.filter(|(cluster, node, _)| self.counts(node) && !self.is_outdated(*cluster, node))
    }

    fn names_on(&self, node: &NodeAddr, known: &Known) -> BTreeSet<String> {
        let entries = known.catalog.entries.iter().filter(|entry| !self.is_outdated(entry.cluster, node));
        entries.map(|entry| entry.name.clone()).collect()
    }

    /// Whether a node lists a cluster only because it has been silent since the deletion.
    fn is_outdated(&self, cluster: ClusterId, node: &NodeAddr) -> bool {
        self.deletions.has_missed(cluster, node) && *node != self.own && self.nodes[node].silence().is_some()
    }

    /// False for a drained node that has stopped. Its last catalog can list peers that have been replaced.
    fn counts(&self, node: &NodeAddr) -> bool {
        self.state_of(node) < NodeState::Drained || *node == self.own || self.nodes[node].silence().is_none()
    }

    /// This node's seeds, or the nodes behind them, that have never answered a poll.
    pub(super) fn own_unreached(&self) -> impl Iterator<Item = &NodeAddr> {
        let unlisted = self.seeds.iter().filter(|(seed, _)| !self.roster.contains_key(seed));
        let nodes = unlisted.flat_map(|(seed, found)| found.iter().flatten().chain(found.is_none().then_some(seed)));
        nodes.filter(|node| !self.roster.contains_key(node))
    }

    /// The same for all nodes. Their part of the fleet might be only a part of it.
    fn unreached_seeds(&self) -> BTreeSet<&NodeAddr> {
        let of_others = self.others().flat_map(|(_, known)| &known.unreached);
        self.own_unreached().chain(of_others.filter(|seed| !self.roster.contains_key(seed))).collect()
    }

    /// Names a node that has this seed, which might be mistyped there.
    fn why_unreached(&self, seed: &NodeAddr) -> String {
        let other = self.others().find(|(_, known)| known.unreached.contains(seed));
        let node = other.map_or(&self.own, |(node, _)| node);
        format!("it is in the seed_nodes of {node}, and has never answered as a node of this fleet")
    }

    fn add_origins(&mut self, other: Origins) {
        let all = self.origins.union(&other).take(MAX_ORIGINS).copied().collect();
        self.is_unsaved |= std::mem::replace(&mut self.origins, all) != self.origins;
    }

    /// The nodes that might have any name, with the reason.
    fn needed_but_silent(&self) -> impl Iterator<Item = (&NodeAddr, String)> {
        let needed = self.others().filter(|(node, _)| self.state_of(node) < NodeState::Drained);
        let silent = needed.filter_map(|(node, known)| Some((node, known.silence()?.to_owned())));
        silent.chain(self.unreached_seeds().into_iter().map(|seed| (seed, self.why_unreached(seed))))
    }

    fn merge(&mut self, other: Roster) {
        let mut has_changed = false;
        for (node, mut record) in other {
            // Only a node that has stopped can be forgotten, so this one has come back.
            if node == self.own && record.state == NodeState::Forgotten {
                record = NodeRecord { version: record.version.saturating_add(1), state: NodeState::Active };
            }
            if self.roster.get(&node).is_some_and(|own| *own >= record) || !self.make_room(&node, record) {
                continue;
            }

            if record.state == NodeState::Forgotten {
                self.set_catalog(&node, Catalog::default());
                self.nodes.remove(&node);
            } else {
                self.nodes.entry(node.clone()).or_default();
            }
            self.roster.insert(node, record);
            has_changed = true;
        }

        if has_changed {
            // Without the forgotten nodes, so that rosters agree even if they have dropped different ones for room.
            let listed: Vec<_> = self.roster.iter().filter(|(node, _)| self.nodes.contains_key(node)).collect();
            self.roster_digest = Digest::of(&codec::encode(&listed));
            self.is_unsaved = true;
        }
    }

    /// Returns whether the roster has room for a record.
    fn make_room(&mut self, node: &NodeAddr, record: NodeRecord) -> bool {
        if self.roster.len() < MAX_NODES || self.roster.contains_key(node) {
            return true;
        }
        let is_forgotten = |record: &NodeRecord| record.state == NodeState::Forgotten;
        !is_forgotten(&record) && self.roster.extract_if(.., |_, other| is_forgotten(other)).next().is_some()
    }

    fn set_catalog(&mut self, node: &NodeAddr, catalog: Catalog) {
        let Some(known) = self.nodes.get_mut(node) else { return };
        let before = std::mem::replace(&mut known.catalog, catalog);

        for CatalogEntry { name, cluster, is_hosted } in before.entries.difference(&known.catalog.entries) {
            let holders = self.by_name.get_mut(name).expect("each entry is in the index");
            holders.remove(&(*cluster, node.clone(), *is_hosted));
            if holders.is_empty() {
                self.by_name.remove(name);
            }
        }
        for CatalogEntry { name, cluster, is_hosted } in known.catalog.entries.difference(&before.entries) {
            self.by_name.entry(name.clone()).or_default().insert((*cluster, node.clone(), *is_hosted));
        }
        self.is_unsaved |= *node != self.own;
    }
}

impl Known {
    fn silence(&self) -> Option<&str> {
        self.failure.as_deref().or(self.polled_at.is_none().then_some(NOT_ASKED))
    }
}

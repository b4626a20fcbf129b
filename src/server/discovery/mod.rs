//! What a node learns from other nodes about clusters of which it has no working peer.
//!
//! - `census`: a node that starts without peers asks which clusters count on its address.
//! - `missing`: those clusters, until their new peers have caught up.
//! - `departures`: where the clusters of removed peers are, so that their clients can be redirected.
//! - `namesakes`: other clusters with the names of local peers.
//! - `leaderless`: what has become of the cluster of a peer without a leader.
//! - `hints`: the part of this that survives a restart.
//!
//! [`Discovery`] owns this state, and does no I/O. It plans one survey at a time (`schedule`), which covers all open
//! questions. A node whose peers all have leaders, and that has lost none, has no such questions.
//! `node::event_loop::surveys` carries the surveys out.
//!
//! # Clusters that move
//!
//! There is no directory. Only a cluster's log knows its members, and any node reports its view of them as a *location*
//! (`protocol/location.rs`).
//!
//! - **Clients** keep one request waiting at a peer, which answers when the members change (`client/routing/members`).
//! - **A node** keeps the locations of its former peers, and redirects their clients with `NotLeader`, which all
//!   versions follow (`discovery`).
//! - **A survey** asks some nodes for locations, and then the nodes that they name (`client/routing/survey.rs`). With
//!   it, `discovery` finds the leader of a leaderless peer, the clusters that had peers on a node whose disk is now
//!   empty, and other clusters with the same name.
//! - **Readiness** needs proof. It comes from each peer (`node/event_loop/state/readiness.rs`), and for an empty node
//!   from the other nodes (`discovery/census.rs`).

mod census;
mod departures;
pub(crate) mod hints;
pub(crate) mod leaderless;
mod missing;
mod namesakes;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::survey::{Findings, Reach};
use crate::protocol::location::{Location, Presence, Survey};
use crate::replica::Now;
use crate::server::discovery::census::Census;
use crate::server::discovery::departures::Departures;
use crate::server::discovery::hints::Hints;
use crate::server::discovery::missing::MissingPeers;
use crate::server::discovery::namesakes::Namesakes;
use crate::server::discovery::schedule::SurveySchedule;
use crate::types::{ClusterId, NodeAddr};

/// What a node knows about its lost and former peers, and what it has yet to ask.
pub(crate) struct Discovery {
    node: NodeAddr,
    /// `None` once it is complete.
    census: Option<Census>,
    missing: MissingPeers,
    departures: Departures,
    namesakes: Namesakes,
    schedule: SurveySchedule,
    /// Whether a peer has left, returned or gone missing since [`take_change`](Self::take_change).
    has_changed: bool,
}

/// A local peer that has had no leader for longer than an election takes.
#[derive(Clone, Copy)]
pub(crate) struct LeaderlessPeer {
    pub(crate) cluster: ClusterId,
    /// Whether it has lost its leader lately. Otherwise it gets only routine surveys.
    pub(crate) is_recent: bool,
}

/// The local peer that has a name.
#[derive(Clone, Copy)]
pub(crate) enum NameHolder {
    /// Its files are being created.
    Starting,
    Hosted {
        cluster: ClusterId,
        has_caught_up: bool,
    },
}

/// What the node must do about surveys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SurveyAction {
    /// Ask `nodes` and those within `reach`, and then call [`Discovery::survey_ended`].
    Ask { survey: Survey, nodes: BTreeSet<NodeAddr>, reach: Reach },
    /// There is nothing to ask, so close the connections of earlier surveys.
    Disconnect,
}

/// Events.
impl Discovery {
    pub(crate) fn new(node: NodeAddr, seeds: BTreeSet<NodeAddr>, grace: Duration, hints: Hints) -> Self {
        Self {
            census: hints.may_lack_peers.then(|| Census::new(seeds, grace)),
            missing: MissingPeers::new(node.clone()),
            departures: hints.departures,
            namesakes: Namesakes::default(),
            schedule: SurveySchedule::default(),
            has_changed: true,
            node,
        }
    }

    pub(crate) fn peer_hosted(&mut self, name: &str, cluster: ClusterId) {
        self.departures.remove(name, cluster);
        self.namesakes.check(name);
        self.has_changed = true;
    }

    /// Returns whether the removal of a hosted peer is a departure to record.
    #[must_use]
    pub(crate) fn peer_removed(&mut self, departure: &Location, has_caught_up: bool) -> bool {
        self.has_changed = true;
        // A replacement that has failed to join leaves the peer missing, as before.
        let is_missing = departure.presence == Presence::Left && self.missing.contains(departure.cluster);
        has_caught_up || !is_missing
    }

    pub(crate) fn record_departure(&mut self, location: Location, wall_ms: u64) {
        self.departures.add(location, wall_ms);
        self.has_changed = true;
    }

    /// Handles a leader's message for a peer that does not exist. The peer is missing, unless it has just left, or its
    /// replacement has caught up.
    pub(crate) fn heard_from_leader(&mut self, cluster: ClusterId, leader: &NodeAddr, is_replaced: impl Fn() -> bool) {
        let is_known = self.missing.contains(cluster) || self.departures.all().any(|former| former.cluster == cluster);
        if !is_known && !is_replaced() {
            self.missing.heard_from_leader(cluster, leader);
            self.has_changed = true;
        }
    }

    /// Begins a survey if one is due. `fleet_seeds` returns the nodes behind the seeds, if the node is in a fleet.
    pub(crate) fn tick(
        &mut self,
        now_ms: u64,
        leaderless: impl Iterator<Item = LeaderlessPeer> + Clone,
        fleet_seeds: impl FnOnce() -> Option<BTreeSet<NodeAddr>>,
    ) -> Option<SurveyAction> {
        if !self.schedule.allows_urgent(now_ms) {
            return None;
        }
        let is_urgent =
            self.may_lack_peers() || self.namesakes.has_unchecked() || leaderless.clone().any(|peer| peer.is_recent);
        if !is_urgent && !self.schedule.allows_routine(now_ms) {
            return None;
        }

        // A cluster that has moved is followed through its members. Any other can be anywhere.
        let mut clusters: BTreeSet<_> = leaderless.map(|peer| peer.cluster).chain(self.missing.clusters()).collect();
        let reach = if is_urgent || !clusters.is_empty() { Reach::AllNodes } else { Reach::Members };
        clusters.extend(self.departures.moved().map(|location| location.cluster));
        let names = self.namesakes.take_names();
        if !is_urgent && clusters.is_empty() && names.is_empty() {
            self.schedule.skip(now_ms);
            return Some(SurveyAction::Disconnect);
        }

        if let Some(census) = &mut self.census
            && let Some(seeds) = fleet_seeds()
        {
            census.set_seeds(seeds);
        }
        let leaders = self.missing.unnamed().map(|(_, leader)| leader);
        let seeds = self.census.iter().flat_map(Census::seeds);
        let nodes = leaders.chain(seeds).chain(self.namesakes.nodes()).cloned().collect();
        let member_on = (self.schedule.is_first() || self.census.is_some()).then(|| self.node.clone());

        self.schedule.begin(now_ms);
        Some(SurveyAction::Ask { survey: Survey { clusters, names, member_on }, nodes, reach })
    }

    /// Applies the result of the running survey. `holder` looks up the local peer of a name.
    pub(crate) fn survey_ended(
        &mut self,
        survey: &Survey,
        findings: &Findings,
        now: Now,
        holder: impl Fn(&str) -> Option<NameHolder>,
    ) {
        let uptime = Duration::from_millis(self.schedule.end(now.monotonic_ms));
        if let Some(census) = &mut self.census
            && census.is_completed_by(findings, uptime)
        {
            self.census = None;
        }
        self.departures.update(&survey.clusters, findings, now.wall_ms);

        self.missing.update(&survey.clusters, findings, |wanted, name| match holder(name) {
            Some(NameHolder::Hosted { cluster, has_caught_up }) if cluster == wanted => Some(has_caught_up),
            // The peer might have left while the answers were on their way.
            _ => self.departures.get(name).is_some_and(|former| former.cluster == wanted).then_some(true),
        });

        let is_namesake = |view: &Location| match holder(view.peer.name()) {
            Some(NameHolder::Hosted { cluster, .. }) => cluster != view.cluster && *view.peer.node() != self.node,
            Some(NameHolder::Starting) | None => false,
        };
        self.namesakes.update(&survey.names, findings, is_namesake, |name| holder(name).is_some());
    }

    /// Returns whether an event other than a survey has changed the absent peers since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }
}

/// Queries.
impl Discovery {
    /// Brings saved hints up to date. Returns whether they have changed.
    pub(crate) fn update_hints(&self, saved: &mut Hints) -> bool {
        let may_lack_peers = self.may_lack_peers();
        let has_changed = saved.may_lack_peers != may_lack_peers || saved.departures != self.departures;
        if has_changed {
            *saved = Hints { may_lack_peers, departures: self.departures.clone() };
        }
        has_changed
    }

    /// The peers that other nodes count on. Some might exist by now.
    pub(crate) fn missing_peers(&self) -> Vec<Location> {
        self.missing.locations(|_| true)
    }

    pub(crate) fn former_peers(&self) -> impl Iterator<Item = &Location> {
        self.departures.all()
    }

    /// The latest former peer that had this name.
    pub(crate) fn former_peer(&self, name: &str) -> Option<&Location> {
        self.departures.get(name)
    }

    /// The lost peer of this name, or else the former one.
    pub(crate) fn absent_peer(&self, name: &str) -> Option<Location> {
        self.missing.locations(|missing| missing == name).pop().or_else(|| self.departures.get(name).cloned())
    }

    /// Whether the cluster of any former peer continues elsewhere.
    pub(crate) fn has_moved_clusters(&self) -> bool {
        self.departures.moved().next().is_some()
    }

    /// The names of the lost and former peers whose clusters answer to them on other nodes.
    pub(crate) fn names_elsewhere(&self) -> BTreeSet<String> {
        let has_its_name = |it: &&Location| it.members.iter().any(|member| member.name() == it.peer.name());
        let is_latest = |it: &&Location| self.departures.get(it.peer.name()) == Some(*it);
        let missing = self.missing_peers();
        let elsewhere = self.departures.moved().filter(has_its_name).filter(is_latest).chain(&missing);
        elsewhere.map(|location| location.peer.name().to_owned()).collect()
    }

    /// Whether there is reason to expect lost peers whose names are not known yet.
    pub(crate) fn may_lack_names(&self) -> bool {
        self.census.as_ref().is_some_and(|census| !census.seeds().is_empty()) || self.missing.unnamed().next().is_some()
    }

    /// Whether the node has started empty, and still gives leaders time to reach it.
    pub(crate) fn awaits_leaders(&self) -> bool {
        self.census.as_ref().is_some_and(Census::has_grace)
    }

    /// Why the node cannot name all the peers that it should have, if it cannot.
    pub(crate) fn uncertainty(&self) -> Option<String> {
        self.census.as_ref().map(Census::reason).or_else(|| {
            let (cluster, leader) = self.missing.unnamed().next()?;
            Some(format!("the leader of cluster {cluster}, on {leader}, counts on a peer that this node does not have"))
        })
    }

    /// The warnings for `zraft status`. `missing` are the missing peers that do not exist by now.
    pub(crate) fn warnings(&self, missing: &[Location]) -> Vec<String> {
        let missing = missing.iter().map(|Location { peer, .. }| {
            format!("the files of {peer} are gone: a new peer takes its place while its cluster has a leader")
        });
        self.namesakes.warnings().chain(missing).chain(self.census.as_ref().and_then(Census::warning)).collect()
    }

    fn may_lack_peers(&self) -> bool {
        self.census.is_some() || !self.missing.is_empty()
    }
}

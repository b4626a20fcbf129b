//! Asks the other nodes about the clusters that this one cannot see for itself. `discovery` keeps what it learns.
//!
//! One survey at a time covers all open questions. A node whose peers all have leaders, and that has lost none, has no
//! such questions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::client::survey::{Findings, Reach};
use crate::protocol::location::{Location, Survey};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::{Event, Surveyed};
use crate::server::node::peer::HostedPeer;
use crate::server::node::timing::LEADERLESS_TICKS;

/// The pause between two surveys while the node's readiness depends on them, in milliseconds.
const URGENT_PAUSE_MS: u64 = 500;

/// The pause between two surveys that only keep hints up to date, in milliseconds.
const ROUTINE_PAUSE_MS: u64 = 4_000;

/// A peer that has had no leader for longer than this gets only routine surveys, which cost every node some work.
const URGENT_LEADERLESS_TICKS: u32 = 10 * LEADERLESS_TICKS;

impl EventLoop {
    /// Starts a survey if one is due.
    pub(super) fn tick_surveys(&mut self) {
        let now_ms = self.now().monotonic_ms;
        let discovery = &self.parts.discovery;
        let Some(pause_ms) = discovery.surveyed_ms.map(|at_ms| now_ms.saturating_sub(at_ms)) else { return };
        if pause_ms < URGENT_PAUSE_MS {
            return;
        }
        let active = self.quiescence.active.iter().filter_map(|peer| self.peers.get(peer));
        let leaderless = active.filter(|peer| peer.is_long_leaderless());
        let is_urgent = discovery.census.is_some()
            || !discovery.missing.is_empty()
            || !discovery.unchecked_names.is_empty()
            || leaderless.clone().any(|peer| peer.directory.leaderless_ticks < URGENT_LEADERLESS_TICKS);
        if !is_urgent && pause_ms < ROUTINE_PAUSE_MS {
            return;
        }

        let mut clusters: BTreeSet<_> =
            leaderless.map(HostedPeer::cluster).chain(discovery.missing.clusters()).collect();
        let reach = if is_urgent || !clusters.is_empty() { Reach::AllNodes } else { Reach::Members };
        let discovery = &mut self.parts.discovery;
        clusters.extend(discovery.departures.moved().map(|location| location.cluster));
        let mut names = std::mem::take(&mut discovery.unchecked_names);
        names.extend(discovery.namesakes.keys().cloned());
        if !is_urgent && clusters.is_empty() && names.is_empty() {
            discovery.surveyed_ms = Some(now_ms);
            self.parts.coordinator.client.disconnect();
            return;
        }

        let is_first = discovery.surveyed_ms.take() == Some(0);
        let member_on = (is_first || discovery.census.is_some()).then(|| self.parts.node.clone());
        let survey = Survey { clusters, names, member_on };
        let leaders = discovery.missing.unnamed().map(|(_, leader)| leader);
        if let Some((census, fleet)) = discovery.census.as_mut().zip(self.parts.coordinator.fleet.as_ref()) {
            census.seeds = fleet.seed_nodes();
        }
        let seeds = discovery.census.iter().flat_map(|census| &census.seeds);
        let nodes = leaders.chain(seeds).chain(discovery.namesakes.values().map(|peer| peer.node())).cloned().collect();
        let coordinator = self.parts.coordinator.clone();
        tokio::spawn(async move {
            // Both only fail if the event loop has ended.
            let Ok(findings) = coordinator.survey(survey.clone(), nodes, reach).await else { return };
            let surveyed = Surveyed { survey, findings, began_ms: now_ms };
            let _ = coordinator.events.send(Event::Surveyed(Box::new(surveyed))).await;
        });
    }

    pub(super) fn survey_ended(&mut self, Surveyed { survey, findings, began_ms }: Surveyed) {
        let now = self.now();
        let discovery = &mut self.parts.discovery;
        discovery.surveyed_ms = Some(now.monotonic_ms);
        discovery.census.take_if(|census| census.is_completed_by(&findings, Duration::from_millis(began_ms)));
        discovery.departures.update(&survey.clusters, &findings, now.wall_ms);

        let departures = &discovery.departures;
        discovery.missing.update(&survey.clusters, &findings, |cluster, name| {
            let hosted = self.by_name.get(name).and_then(|peer| self.peers.get(peer));
            let has_caught_up = hosted.filter(|peer| peer.cluster() == cluster).map(|peer| peer.has_caught_up);
            // The peer might have left while the answers were on their way.
            has_caught_up.or_else(|| departures.get(name).filter(|it| it.cluster == cluster).map(|_| true))
        });

        self.note_namesakes(&survey.names, &findings);
        self.inform_leaderless_peers(&findings);
        self.publish_absent_peers();
    }

    /// The warnings for `zraft status` that come from surveys.
    pub(super) fn survey_warnings(&self) -> Vec<String> {
        let discovery = &self.parts.discovery;
        let namesakes = discovery.namesakes.iter().map(|(name, other)| {
            format!(
                "two clusters are named '{name}', the one here and that of {other}: which of them a request reaches \
                 depends on its node; delete one, or give its peers another name"
            )
        });
        let missing = self.missing_locations().into_iter().map(|Location { peer, .. }| {
            format!("the files of {peer} are gone: a new peer takes its place while its cluster has a leader")
        });
        namesakes.chain(missing).chain(discovery.census.as_ref().and_then(|census| census.warning())).collect()
    }

    /// Records which of these names of local peers other clusters use too.
    fn note_namesakes(&mut self, names: &BTreeSet<String>, findings: &Findings) {
        let is_namesake =
            |view: &&Location| self.hosted(view.peer.name()).is_some_and(|own| own.cluster() != view.cluster);
        let found = findings.peers().filter(is_namesake).filter(|view| *view.peer.node() != self.parts.node);
        let found: BTreeMap<_, _> = found.map(|view| (view.peer.name().to_owned(), view.peer.clone())).collect();

        let namesakes = &mut self.parts.discovery.namesakes;
        for (name, other) in found.iter().filter(|(name, _)| !namesakes.contains_key(*name)) {
            tracing::warn!(name, %other, "another cluster has the name of one on this node");
        }
        namesakes.retain(|name, other| {
            self.by_name.contains_key(name) && (!names.contains(name) || findings.failed.contains_key(other.node()))
        });
        namesakes.extend(found);
    }

    /// Tells the peers without a leader where to ask whether they are still members.
    fn inform_leaderless_peers(&mut self, findings: &Findings) {
        let mut removed = Vec::new();
        for (incarnation, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.is_long_leaderless()) {
            let own = peer.location();
            let is_same_side =
                |view: &&Location| peer.shares_history_with(view.term) && !own.may_be_other_recovery(view);
            let latest = findings.latest(peer.cluster()).filter(is_same_side);
            let deletion = findings.deletion(peer.cluster()).filter(is_same_side);
            peer.directory.found_cluster = latest.filter(|view| view.is_current()).cloned().map(Box::new);
            peer.directory.found_deletion = deletion.is_some_and(|last| last.is_as_recent_as(&own));

            // No leader is left to tell a peer that was removed before its cluster was deleted.
            if let Some(last) = deletion.filter(|_| peer.directory.found_deletion)
                && !last.members.contains(&peer.record.peer)
                && !peer.replica.raft().has_forked()
            {
                removed.push((*incarnation, Location { peer: peer.record.peer.clone(), ..last.clone() }));
            }
        }
        for (incarnation, deletion) in removed {
            self.remove_former_member(incarnation);
            self.record_departure(deletion);
        }
    }
}

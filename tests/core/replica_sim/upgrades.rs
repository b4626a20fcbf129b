//! Simulates upgrades at random points. Some new components crash on the old state, and some refuse it. Some nodes
//! receive components late, and nodes delete the ones that their files no longer need.

use rand::RngExt;
use rand::seq::IteratorRandom;
use zraft::feature_level::FeatureLevel;
use zraft::machine::Outcome;
use zraft::protocol::UpgradeRefusal;
use zraft::raft::{Entry, Payload, Upgrade};
use zraft::types::{Digest, Incarnation};

use super::Sim;
use super::backend::{HandOver, component, hand_over, version_of};
use super::clients::ClientRequest;
use super::fuel::FIRST_COSTLY;
use super::outside::{FIRST_EMITTING, UNDELIVERED, argument, streams_of};

impl Sim {
    /// Asks a leader to upgrade to a new version that a majority of the nodes already has.
    pub(super) fn upgrade(&mut self) {
        let leads = |id: &Incarnation| !self.down.contains(id) && self.nodes[id].replica.raft().is_leader();
        let Some(leader) = self.nodes.keys().copied().filter(leads).choose(&mut self.rng) else { return };
        self.version += 1;
        // The administrator decides when a service gets streams. A backend is sometimes too early for them.
        if !self.plan.runs_service && (self.oracle.level() >= FeatureLevel::EVENTS || self.rng.random_bool(0.02)) {
            self.version = self.version.max(FIRST_EMITTING);
        }
        if !self.plan.runs_service && self.oracle.level() >= FeatureLevel::ANY_ENGINE {
            self.version = self.version.max(FIRST_COSTLY);
        }
        // Chance alone would rarely remove a stream while a push lags.
        if !self.plan.runs_service && !self.oracle.streams.are_pushes_complete() {
            while !streams_of(false, self.version).is_empty() {
                self.version += 1;
            }
        }
        self.upgrade_to(leader, self.version);
    }

    pub(super) fn upgrade_to(&mut self, leader: Incarnation, version: u64) {
        let to = component(version);
        let voters: Vec<_> = self.nodes[&leader].replica.raft().configuration().members().into_iter().collect();
        let count = self.rng.random_range(voters.len() / 2 + 1..=voters.len());
        for id in voters.into_iter().sample(&mut self.rng, count) {
            self.nodes.get_mut(&id).expect("a node").components.insert(to);
        }
        // Occasionally expect the wrong current component, as if another upgrade had come first.
        let known = self.oracle.component();
        let from = if self.rng.random_bool(0.1) { component(self.version + 1) } else { known };
        self.count("ask: upgrade");
        let consents = self.oracle.level() >= FeatureLevel::KEPT_EVENTS && self.now.is_multiple_of(2);
        let (ticket, deadline_ms) = self.ask(0, leader, ClientRequest::Upgrade { from, to });
        let upgrade = Upgrade { from, to, migration: argument(self.plan.runs_service, version, consents) };
        let clocks = self.clocks(leader);
        self.replica(leader).upgrade(ticket, upgrade, deadline_ms, clocks);
    }

    pub(super) fn on_not_upgraded(&mut self, from: Digest, to: Digest, refusal: &UpgradeRefusal) {
        match refusal {
            UpgradeRefusal::Changed { now } => {
                assert_ne!(*now, from);
                self.count("upgrade: changed meanwhile");
            }
            // The model of the streams checks these.
            UpgradeRefusal::Refused(reason) if reason.contains(UNDELIVERED) => {}
            // The model of a service checks the refusals that depend on its rows.
            UpgradeRefusal::Refused(_) if self.plan.runs_service => {}
            UpgradeRefusal::Refused(reason) if reason.contains("feature level") => {
                assert!(!streams_of(false, version_of(to)).is_empty(), "{reason}");
                self.count("upgrade: too early for streams");
            }
            UpgradeRefusal::Refused(_) => assert_eq!(hand_over(version_of(to)), HandOver::Refused),
            // The oracle checks each verdict.
            UpgradeRefusal::Fault(_) => {}
            UpgradeRefusal::NotYet { .. } => self.count("upgrade: not supported by all"),
            UpgradeRefusal::NotDistributed(_) => panic!("the simulation does not check that"),
        }
    }

    pub(super) fn count_upgrade(&mut self, entry: &Entry, outcome: &Outcome) {
        let Payload::Upgrade(upgrade) = &entry.payload else { return };
        self.tried.insert(upgrade.to);
        self.count(match outcome {
            Outcome::Upgraded { .. } if self.oracle.has_orphans() => "upgrade: done despite orphans",
            Outcome::Upgraded { .. } => "upgrade: done",
            Outcome::NotUpgraded(UpgradeRefusal::Refused(_)) => "upgrade: refused, old component kept",
            Outcome::NotUpgraded(UpgradeRefusal::Fault(_)) => "upgrade: died, old component kept",
            Outcome::NotUpgraded(_) => "upgrade: from another component",
            outcome => panic!("an upgrade has come to {outcome:?}"),
        });
    }

    /// Fetches the component that a node is waiting for from another node, and deletes the ones that it does not need.
    pub(super) fn fetch_components(&mut self, id: Incarnation) {
        if let Some(wanted) = self.nodes[&id].wanted {
            let has = |(other, node): (&Incarnation, &super::Node)| {
                (*other == id || !self.down.contains(other) && !self.blocked.contains(&(*other, id)))
                    && node.components.contains(&wanted)
            };
            let is_there = self.nodes.iter().any(has) || self.is_stuck(id);
            if !self.nodes[&id].components.contains(&wanted) {
                self.count("upgrade: component missing");
            }
            if is_there && (self.is_healed || self.rng.random_bool(0.1)) {
                self.nodes.get_mut(&id).expect("a node").add_component(wanted);
            } else if !is_there && self.rng.random_bool(0.1) {
                let node = self.nodes.get_mut(&id).expect("a node");
                let before = node.replica.quarantine();
                node.replica.component_missing(wanted);
                if node.replica.quarantine() != before {
                    node.is_backend_unavailable = true;
                    self.count("upgrade: component unavailable");
                }
            }
        }
        self.fetch_snapshot_backend(id);
        if self.rng.random_bool(0.01) {
            let node = self.nodes.get_mut(&id).expect("a node");
            let in_use = node.components_in_use();
            // As on real nodes, a new component stays until some replica has applied the entry that needs it.
            let tried = &self.tried;
            node.components.retain(|component| !tried.contains(component) || in_use.contains(component));
        }
    }

    /// Returns whether only an operator can help a node that is waiting for a component. At the end of a run, this
    /// happens in two cases:
    ///
    /// - No other member has a later state to send. The members that had one might have left the cluster and taken the
    ///   component with them.
    /// - A member has lost its files and the others lack entries that this node has, so no leader can be elected.
    fn is_stuck(&self, id: Incarnation) -> bool {
        let members = self.nodes[&id].replica.raft().configuration().members();
        let own = self.nodes[&id].replica.machine().0;
        let has_later = |other: &Incarnation| {
            let other = self.nodes.get(other).filter(|other| !self.rollbacks.has_lost(other.id));
            other.is_some_and(|other| other.missing_backend.is_none() && other.replica.machine().0 > own)
        };
        let last = |id: &Incarnation| self.nodes.get(id).map(|node| node.replica.raft().status().last);
        let (lost, left): (Vec<_>, Vec<_>) = members.iter().partition(|member| self.rollbacks.has_lost(**member));
        let has_longest_log = || left.iter().all(|other| *other == id || last(other) < last(&id));
        let nobody_can_lead = || !lost.is_empty() && self.leaders().is_empty() && has_longest_log();
        self.is_healed && (!members.iter().any(has_later) || nobody_can_lead())
    }

    /// Helps a node that has no machine because its snapshot's component is missing. It gets either the component from
    /// another node or another replica's state.
    fn fetch_snapshot_backend(&mut self, id: Incarnation) {
        let Some(missing_backend) = self.nodes[&id].missing_backend else { return };
        let has = |(other, node): (&Incarnation, &super::Node)| {
            !self.down.contains(other)
                && !self.blocked.contains(&(*other, id))
                && node.components.contains(&missing_backend)
        };
        let is_there = self.nodes.iter().any(has) || self.is_stuck(id);
        if is_there && (self.is_healed || self.rng.random_bool(0.1)) {
            self.count("upgrade: lost component found");
            self.nodes.get_mut(&id).expect("a node").add_component(missing_backend);
        } else if !is_there && self.rng.random_bool(0.1) {
            let node = self.nodes.get_mut(&id).expect("a node");
            let before = node.replica.quarantine();
            node.replica.machine_missing(missing_backend);
            if node.replica.quarantine() != before {
                node.is_backend_unavailable = true;
                self.count("upgrade: lost component unavailable");
            }
        }
    }

    /// Occasionally deletes the component of a restarted node's snapshot. This happens on at most one node at a time,
    /// and only if another member still has the component and no other log needs it soon. If that member deletes it
    /// after an upgrade, it can send its state instead.
    pub(super) fn lose_snapshot_backend(&mut self, node: &mut super::Node) {
        let base = node.base();
        let members = node.replica.raft().configuration().members();
        let is_known = |other: &Incarnation| {
            !self.rollbacks.has_lost(*other)
                && self.nodes.get(other).is_some_and(|other| other.components.contains(&base))
        };
        let needs = |other: &super::Node| {
            let applied = other.replica.machine().0;
            other.replica.raft().upgrades().iter().any(|(index, needed)| *index > applied && *needed == base)
        };
        let is_alone = self.nodes.values().all(|other| other.missing_backend.is_none() && !needs(other));
        // No replica sends its state to one that was rolled back.
        let is_safe = is_alone && members.iter().any(is_known) && !self.rollbacks.has_lost(node.id);
        if !self.is_healed && self.diverged.is_none() && is_safe && self.strikes(0.05) {
            self.count("upgrade: component of a snapshot lost");
            node.components.remove(&base);
        }
    }
}

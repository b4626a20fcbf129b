//! A cluster's members, and whether they may be changed. `coordinator::members` drives a change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::protocol::{ChangeMembers, ChangeRefusal, Membership};
use crate::raft::Configuration;
use crate::replica::Now;
use crate::server::clocks::Times;
use crate::server::node::messages::plan::MembershipPlan;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::membership_change::WaitingChange;
use crate::types::{Incarnation, NodeAddr, PeerId};

impl HostedPeer {
    /// Returns the members as this peer knows them, and those that are joining or leaving.
    pub(in crate::server::node) fn membership(&self) -> Membership {
        let raft = self.replica.raft();
        let Configuration { voters, outgoing, learners, leaving } = raft.configuration();
        let without = |all: &BTreeMap<Incarnation, PeerId>, others: &BTreeMap<Incarnation, PeerId>| -> Vec<PeerId> {
            let left = all.iter().filter(|(incarnation, _)| !others.contains_key(incarnation));
            left.map(|(_, peer)| peer.clone()).collect()
        };
        let (mut joining, mut going) = (without(learners, voters), Vec::new());
        if raft.configuration().is_joint() {
            joining = without(voters, outgoing);
            going = without(outgoing, voters);
        }
        going.extend(leaving.iter().filter_map(|incarnation| voters.get(incarnation).cloned()));
        Membership {
            leader: self.record.peer.clone(),
            index: raft.configuration_index(),
            peers: sorted(voters.values().cloned().collect()),
            joining: sorted(joining),
            leaving: sorted(going),
        }
    }

    /// Returns the nodes of all voters and learners, except this node.
    pub(in crate::server::node) fn other_nodes<'a>(
        &'a self,
        this_node: &'a NodeAddr,
    ) -> impl Iterator<Item = &'a NodeAddr> {
        let configuration = self.replica.raft().configuration();
        let all = configuration.voters.values().chain(configuration.learners.values()).map(PeerId::node);
        all.filter(move |node| *node != this_node)
    }

    /// Picks the time that applies to this peer's cluster.
    pub(in crate::server::node) fn now(&self, times: Times) -> Now {
        if self.other_nodes(self.record.peer.node()).next().is_some() { times.compared } else { times.lone }
    }

    /// Decides whether this leader may change the members. The plan's permit prevents it from planning another change.
    pub(in crate::server::node) fn plan_membership(
        &mut self,
        leader: Incarnation,
        change: &ChangeMembers,
    ) -> Result<MembershipPlan, ChangeRefusal> {
        let raft = self.replica.raft();
        let configuration = raft.configuration();
        if raft.committed().term < raft.term() {
            return Err(ChangeRefusal::NotStable);
        }
        let now = self.membership().peers;
        let is_withdrawal = configuration.is_waiting() && is_same(&change.new, &now);
        let is_in_progress = configuration.is_joint() || configuration.is_waiting() && !is_withdrawal;
        let is_uncommitted = raft.committed().index < raft.configuration_index();
        if self.membership_change.is_coordinated() && !is_withdrawal || is_in_progress || is_uncommitted {
            return Err(ChangeRefusal::InProgress);
        }
        // A withdrawal restores the voters as they were. Lost ones are replaced by the next change.
        let rolled_back: BTreeSet<_> = raft.rolled_back_voters().filter(|_| !is_withdrawal).collect();
        let is_done = is_same(&change.new, &now) && !is_withdrawal && rolled_back.is_empty();
        if !is_done && !is_same(&change.old, &now) {
            return Err(ChangeRefusal::PeersChanged { now });
        }
        let plan = MembershipPlan {
            leader,
            term: raft.term(),
            before: configuration.clone(),
            genesis: self.record.genesis.clone(),
            component: self.component(),
            voters: configuration.voters.clone(),
            withdrawn: configuration.learners.iter().map(|(learner, peer)| (*learner, peer.clone())).collect(),
            rolled_back,
            is_done,
            permit: Arc::new(()),
        };
        // A withdrawal needs no permit, since it creates no peers.
        if !is_withdrawal && !is_done {
            self.membership_change.permit = Arc::downgrade(&plan.permit);
        }
        Ok(plan)
    }

    /// Returns the result of the change that a client is waiting for, once it is certain.
    pub(in crate::server::node) fn change_result(&self, change: &WaitingChange) -> Option<Result<(), ChangeRefusal>> {
        let raft = self.replica.raft();
        let (configuration, committed) = (raft.configuration(), raft.committed().index);
        // Until the first step is committed, another leader's entry can replace it, and it can even reappear later.
        let is_over = configuration.is_settled() && committed >= change.first_step.max(raft.configuration_index());
        let is_done = || configuration.voters.keys().eq(&change.target);
        let overtaken = || ChangeRefusal::Overtaken { now: sorted(configuration.voters.values().cloned().collect()) };
        is_over.then(|| if is_done() { Ok(()) } else { Err(overtaken()) })
    }
}

fn is_same(some: &[PeerId], sorted_others: &[PeerId]) -> bool {
    sorted(some.to_vec()) == sorted_others
}

fn sorted(mut peers: Vec<PeerId>) -> Vec<PeerId> {
    peers.sort();
    peers
}

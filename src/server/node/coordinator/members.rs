//! Changes the members of a cluster. The leader's node coordinates. The change is a compare-and-set: the client names
//! both the current peers and the desired ones.
//!
//! New peers are created like those of a new cluster ([`coordinator`](crate::server::node::coordinator)), except that
//! they start empty, with an introduction to the other peers. The leader then compares the current peers again and
//! begins the change. If the change does not begin, the new peers are discarded. A coordinator that crashes before that
//! leaves them behind, empty.
//!
//! Once its first entry is in the log, a change completes without its coordinator. Removed peers detect their removal
//! themselves ([`removal_check`](crate::server::node::event_loop::removal_check)).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::access::AccessList;
use crate::machine::Genesis;
use crate::protocol::{ChangeMembers, ChangeRefusal, MAX_PEERS, PeerFailure, RequestError};
use crate::server::node::coordinator::{Coordinator, assign_incarnations};
use crate::server::node::messages::event::{CoordinatorEvent, HistoryEvent, NodeEvent};
use crate::server::node::messages::plan::{MembershipChange, MembershipPlan};
use crate::server::node::messages::wire::{BulkRequest, ClusterSpec, Introduction};
use crate::sys::clock::wall_clock_ms;
use crate::transport::Role;
use crate::types::{Digest, Incarnation, PeerId};
use crate::util::task;

/// Time for a leader to hear from all live peers: enough to reconnect and exchange a few heartbeats.
const CONTACT_WAIT: Duration = Duration::from_secs(1);

/// How long the reply to the client waits for unneeded peers to be discarded.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// How long it waits for removed peers to be deleted, and how often it asks their nodes.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);
const REMOVAL_POLL: Duration = Duration::from_millis(20);

impl Coordinator {
    /// Changes the peers of the cluster of a peer on this node.
    pub(in crate::server::node) async fn change_members(
        &self,
        identity: &Role,
        peer: String,
        change: ChangeMembers,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let deadline = Instant::now() + timeout;
        check_peers(&change.new)?;
        let new: BTreeSet<_> = change.new.iter().cloned().collect();
        let plan = self.plan_change(&peer, &change, deadline).await?;
        if plan.is_done {
            return Ok(());
        }
        if !identity.is_admin() {
            self.check_names_are_own(&plan, &new).await?;
        }
        self.carry_out_plan(&plan, &new, deadline, None).await?;

        let mut removals = JoinSet::new();
        for (incarnation, peer) in plan.voters.iter().filter(|(_, peer)| !new.contains(peer)) {
            removals.spawn(task::boxed(self.clone().until_removed(*incarnation, peer.clone())));
        }
        // The leader answers no removal checks while the plan exists.
        drop(plan);
        let _ = tokio::time::timeout(REMOVAL_TIMEOUT.min(time_left(deadline)), removals.join_all()).await;
        Ok(())
    }

    /// Waits until a former member is gone from its node, so that its name is free there, or until the node fails.
    async fn until_removed(self, incarnation: Incarnation, peer: PeerId) {
        while self.locate(&peer).await.is_some_and(|location| location.incarnation() == Some(incarnation)) {
            tokio::time::sleep(REMOVAL_POLL).await;
        }
    }

    /// Asks the leader whether a change may begin. If the cluster already has the desired peers, this asks again after
    /// the leader has had time to hear from them, because a peer that has lost its files must be replaced.
    async fn plan_change(
        &self,
        peer: &str,
        change: &ChangeMembers,
        deadline: Instant,
    ) -> Result<MembershipPlan, RequestError> {
        let plan = || {
            let (peer, change) = (peer.to_owned(), change.clone());
            self.events.ask(|reply| CoordinatorEvent::PlanMembership { peer, change, reply })
        };
        let first = plan().await??;
        if !first.is_done {
            return Ok(first);
        }
        loop {
            tokio::time::sleep(CONTACT_WAIT.min(time_left(deadline))).await;
            let members = self.events.ask(|reply| CoordinatorEvent::Members { peer: peer.to_owned(), reply }).await??;
            // The leader might already be replacing a lost peer. Setting the current peers now would cancel that.
            if members.is_stable() {
                return plan().await?;
            }
            if time_left(deadline).is_zero() {
                return Err(RequestError::NotChanged(ChangeRefusal::InProgress));
            }
        }
    }

    /// Changes the peers of a cluster to `new`. `slot` is released once the new peers exist.
    pub(in crate::server::node) async fn carry_out_plan(
        &self,
        plan: &MembershipPlan,
        new: &BTreeSet<PeerId>,
        deadline: Instant,
        slot: Option<OwnedSemaphorePermit>,
    ) -> Result<(), RequestError> {
        self.prepare_growth(plan, new).await?;
        let joining = self.create_joining_peers(plan, new, deadline).await?;
        drop(slot);

        let staying = plan.intact_voters().filter(|(_, peer)| new.contains(peer));
        let staying = staying.map(|(incarnation, peer)| (*incarnation, peer.clone()));
        let voters = staying.chain(joining.peers.iter().cloned()).collect();
        let mut result = self.change_voters(plan, &voters, deadline).await;
        if matches!(result, Err(RequestError::NotChanged(ChangeRefusal::Diverged))) {
            // Just after an upgrade, followers have yet to report that they have applied it.
            tokio::time::sleep(CONTACT_WAIT.min(time_left(deadline) / 2)).await;
            result = self.change_voters(plan, &voters, deadline).await;
        }

        let will_not_begin = matches!(&result, Err(RequestError::NotChanged(refusal)) if !refusal.has_begun());
        if will_not_begin {
            self.discard_soon(joining).await;
        }
        if result.is_ok() {
            tracing::info!(cluster = %plan.genesis.cluster, peers = new.len(), "changed the peers of a cluster");
            self.discard_soon(joining_spec(plan, plan.withdrawn.clone())).await;
        }
        result
    }

    /// Asks the leader to begin the change, and waits until it is complete.
    async fn change_voters(
        &self,
        plan: &MembershipPlan,
        voters: &BTreeMap<Incarnation, PeerId>,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let change = Box::new(MembershipChange {
            leader: plan.leader,
            term: plan.term,
            before: plan.before.clone(),
            voters: voters.clone(),
            timeout_ms: time_left(deadline).as_millis().try_into().unwrap_or(u64::MAX),
        });
        let result = self.events.ask(|reply| CoordinatorEvent::ChangeMembership { change, reply }).await;
        // If the event loop has ended, the outcome of the change is unknown.
        result.unwrap_or(Err(RequestError::NotChanged(ChangeRefusal::Unfinished)))
    }

    /// Prepares a single-node cluster for its first peers on other nodes. Those nodes must be able to distinguish an
    /// older copy of this node's files from the current ones, because a peer started from such a copy would lead on its
    /// own.
    async fn prepare_growth(&self, plan: &MembershipPlan, new: &BTreeSet<PeerId>) -> Result<(), RequestError> {
        let is_here = |peer: &PeerId| *peer.node() == self.node;
        if !plan.voters.values().all(is_here) || new.iter().all(is_here) {
            return Ok(());
        }
        let leader = plan.leader;
        let prepared =
            self.events.ask(|reply| NodeEvent::History(HistoryEvent::BeforeGrowth { leader, reply })).await?;
        let reason = |error| format!("the leader's node cannot record that the cluster gets peers elsewhere: {error}");
        prepared.map_err(|error| RequestError::Invalid { reason: reason(error) })
    }

    /// Creates the joining peers, with empty logs.
    async fn create_joining_peers(
        &self,
        plan: &MembershipPlan,
        new: &BTreeSet<PeerId>,
        deadline: Instant,
    ) -> Result<ClusterSpec, RequestError> {
        let current: BTreeSet<_> = plan.intact_voters().map(|(_, peer)| peer).collect();
        let missing = new.iter().filter(|peer| !current.contains(peer)).cloned().collect();
        let joining = joining_spec(plan, assign_incarnations(missing)?);
        if joining.peers.is_empty() {
            return Ok(joining);
        }
        let component = self.read_component(plan.genesis.component).await?;
        let creating = async {
            let failures = self.create_peers(&joining, component).await;
            if failures.is_empty() { self.send_current_component(plan, &joining).await } else { Ok(failures) }
        };
        let refusal = match tokio::time::timeout_at(deadline, creating).await {
            Ok(Err(error)) => return Err(error),
            Ok(Ok(failures)) if failures.is_empty() => return Ok(joining),
            Ok(Ok(failures)) => ChangeRefusal::NotJoined { failures },
            Err(_) => ChangeRefusal::Timeout,
        };
        self.discard_soon(joining).await;
        Err(RequestError::NotChanged(refusal))
    }

    /// Sends the cluster's current component to the nodes of the joining peers. They already have the original
    /// component, which the start of the log might need. Returns the peers whose nodes cannot run the current one;
    /// these must not join.
    async fn send_current_component(
        &self,
        plan: &MembershipPlan,
        joining: &ClusterSpec,
    ) -> Result<Vec<PeerFailure>, RequestError> {
        if plan.component == plan.genesis.component {
            return Ok(Vec::new());
        }
        let component = self.read_component(plan.component).await?;
        let genesis = Genesis { component: plan.component, ..plan.genesis.clone() };
        Ok(self.call_all_nodes(joining, &BulkRequest::Component(genesis), component).await)
    }

    /// Discards peers. If a node is unreachable, this returns after [`DISCARD_TIMEOUT`] and continues in the
    /// background.
    async fn discard_soon(&self, spec: ClusterSpec) {
        let this = self.clone();
        let discarding = task::spawn(async move { this.discard_peers(&spec).await });
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, discarding).await;
    }

    async fn read_component(&self, digest: Digest) -> Result<Bytes, RequestError> {
        let registry = Arc::clone(&self.registry);
        let read = task::spawn_blocking(move || registry.bytes(digest)).await;
        let reason = |error| format!("the leader's node cannot read the cluster's component: {error}");
        read.map_err(|_| RequestError::Stopping)?.map_err(|error| RequestError::Invalid { reason: reason(error) })
    }
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

pub(super) fn check_peers(new: &[PeerId]) -> Result<(), RequestError> {
    let reason = match new.iter().collect::<BTreeSet<_>>().len() {
        0 => "a cluster needs at least one peer".to_owned(),
        _ if new.len() > MAX_PEERS => format!("a cluster has at most {MAX_PEERS} peers"),
        distinct if distinct < new.len() => "a peer is named twice".to_owned(),
        _ => return Ok(()),
    };
    Err(RequestError::Invalid { reason })
}

/// Describes peers that join a cluster.
fn joining_spec(plan: &MembershipPlan, peers: Vec<(Incarnation, PeerId)>) -> ClusterSpec {
    let all: BTreeMap<_, _> = plan.voters.clone().into_iter().chain(peers.iter().cloned()).collect();
    ClusterSpec {
        cluster: plan.genesis.cluster,
        peers,
        component: plan.genesis.component,
        config: plan.genesis.config.clone(),
        settings: plan.genesis.settings,
        access: AccessList::default(),
        time_ms: wall_clock_ms(),
        introduction: Some(Introduction { term: plan.term, peers: all }),
        base: None,
    }
}

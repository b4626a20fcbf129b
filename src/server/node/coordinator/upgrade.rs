//! Upgrades a cluster to another component.
//!
//! The leader's node coordinates. It sends the component to every member's node, which compiles and test-starts it as
//! for a new cluster. Every node that responds must be able to run it; an unreachable node can fetch it later
//! ([`components`](super::components)). Once a quorum has the component, the leader proposes the log entry that
//! upgrades all replicas (`replica/upgrades.rs`).
//!
//! That entry names the old and the new component. Unlike a command, it is visible to Raft, because a node must know
//! which components its log needs. A node that lacks the new component gets a snapshot instead, if no other node can
//! send the component.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::machine::Genesis;
use crate::protocol::{PeerFailure, Reply, RequestError, UpgradeCluster, UpgradeRefusal};
use crate::raft::Upgrade;
use crate::server::node::coordinator::{Coordinator, check_digest, failure};
use crate::server::node::messages::event::{CoordinatorEvent, HostRead, UpgradeEvent};
use crate::server::node::messages::plan::{BeginUpgrade, UpgradePlan};
use crate::server::node::network::NodeCallError;
use crate::types::{Digest, Incarnation};

/// How long to wait for a leader to learn which feature level its peers support.
pub(in crate::server::node) const FEATURE_LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between attempts to plan an upgrade while the leader is not ready.
const PLAN_INTERVAL: Duration = Duration::from_millis(50);

impl Coordinator {
    /// Asks the event loop for an upgrade plan. A new leader might not know yet whether all peers support upgrades, or
    /// which component the cluster runs. In that case this retries for a while.
    pub(in crate::server::node) async fn plan_upgrade(
        &self,
        peer: &str,
        timeout_ms: u64,
    ) -> Result<UpgradePlan, RequestError> {
        let (start, timeout) = (Instant::now(), Duration::from_millis(timeout_ms));
        loop {
            let peer = peer.to_owned();
            let planned =
                self.events.ask(|reply| CoordinatorEvent::Upgrade(UpgradeEvent::Plan { peer, reply }.into())).await;
            let planned = planned?;
            let max_wait = match &planned {
                Err(RequestError::NotUpgraded(UpgradeRefusal::NotYet { .. })) => FEATURE_LEVEL_TIMEOUT.min(timeout),
                Err(RequestError::Overloaded) => timeout,
                _ => return planned,
            };
            if start.elapsed() >= max_wait {
                return planned;
            }
            tokio::time::sleep(PLAN_INTERVAL).await;
        }
    }

    /// Upgrades the cluster of a peer on this node.
    pub(in crate::server::node) async fn upgrade(
        &self,
        plan: UpgradePlan,
        to: UpgradeCluster,
        component: Bytes,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        check_digest(&component, to.component)?;
        let (peer, from) = (plan.leader.name().to_owned(), plan.genesis.component);
        if from == to.component {
            return self.confirm_leadership(peer, timeout_ms).await.map(|()| Reply::Upgraded { index: None });
        }
        tracing::info!(peer = %plan.leader, component = %to.component, "sending a component to the nodes of a cluster");
        let (ready, failures) = self.distribute(&plan, to.component, component).await?;
        let upgrade = Upgrade { from, to: to.component, migration: to.migration };
        let begin = BeginUpgrade { peer, upgrade, ready, failures, timeout_ms };
        let reply = self
            .events
            .ask(|reply| CoordinatorEvent::Upgrade(UpgradeEvent::Begin { begin, reply: reply.into() }.into()))
            .await;
        // If the event loop has ended, the outcome of the upgrade is unknown.
        Ok(match reply.unwrap_or(Reply::Failed(RequestError::Unknown)) {
            // Another client, or an earlier attempt by this one, has already upgraded the cluster to this component.
            Reply::Failed(RequestError::NotUpgraded(UpgradeRefusal::Changed { now })) if now == to.component => {
                Reply::Upgraded { index: None }
            }
            reply => reply,
        })
    }

    /// Waits for a quorum to confirm that the peer was still leader at the time of the call, so its plan was not stale.
    async fn confirm_leadership(&self, peer: String, timeout_ms: u64) -> Result<(), RequestError> {
        let reply = self.events.read(peer, None, HostRead::Access, timeout_ms).await;
        match reply? {
            Reply::Failed(error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Sends a component to the nodes of all members. Returns the members that have it, and those whose node cannot be
    /// reached. Fails if any node cannot run the component.
    async fn distribute(
        &self,
        plan: &UpgradePlan,
        to: Digest,
        component: Bytes,
    ) -> Result<(BTreeSet<Incarnation>, Vec<PeerFailure>), RequestError> {
        let genesis = Genesis { component: to, ..plan.genesis.clone() };
        let not_distributed = |failures| Err(RequestError::NotUpgraded(UpgradeRefusal::NotDistributed(failures)));
        // A component that this node cannot run is not worth sending.
        if let Err(error) = self.receive_component(genesis.clone(), component.clone()).await {
            return not_distributed(vec![failure(&plan.leader, &error)]);
        }
        let mut calls = JoinSet::new();
        for node in plan.members.iter().map(|(_, peer)| peer.node().clone()).collect::<BTreeSet<_>>() {
            let (this, genesis, component) = (self.clone(), genesis.clone(), component.clone());
            calls.spawn(async move {
                let is_here = node == this.node;
                let sent = if is_here { Ok(()) } else { this.send_component(&node, genesis, component).await };
                (node, sent)
            });
        }
        let (mut ready, mut unreachable, mut unable) = (BTreeSet::new(), Vec::new(), Vec::new());
        for (node, sent) in calls.join_all().await {
            for (incarnation, peer) in plan.members.iter().filter(|(_, peer)| *peer.node() == node) {
                match &sent {
                    Ok(()) => drop(ready.insert(*incarnation)),
                    Err(error @ (NodeCallError::Connect(_) | NodeCallError::Bulk(_))) => {
                        unreachable.push(failure(peer, error))
                    }
                    Err(error) => unable.push(failure(peer, error)),
                }
            }
        }
        if unable.is_empty() { Ok((ready, unreachable)) } else { not_distributed(unable) }
    }
}

//! Has the leader try an upgrade or a hand-over of a backend, and decides which of the findings stop it.
//! [`trial`](crate::trial) says what a trial does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::timeout;

use crate::description::UpgradeArgument;
use crate::machine::{Genesis, Sample, SampleKind};
use crate::protocol::extension::{ExtensionReply, ExtensionRequest};
use crate::protocol::{RequestError, UpgradeCluster, UpgradeRefusal, UpgradeTrial};
use crate::server::node::coordinator::{Coordinator, check_digest, failure};
use crate::server::node::messages::event::{CoordinatorEvent, UpgradeEvent};
use crate::server::node::messages::plan::UpgradePlan;
use crate::server::workers::backend::trial::order::{Outcome, Purpose, TrialOrder};
use crate::trial::{LossKind, TrialError};
use crate::types::{ClusterId, NodeAddr, PeerId};
use crate::wasm::wants_strict_upgrades;

/// How long a trial waits for the samples of another peer, whose machine might be busy.
const SAMPLES_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the trial of a hand-over waits for the leader's list of members.
const PLAN_TIMEOUT_MS: u64 = 1_000;

/// Maximum number of queries that a trial takes from another peer.
const MAX_QUERIES_PER_PEER: usize = 512;

/// The queries that the other peers have sampled.
struct Gathered {
    queries: Vec<Sample>,
    /// The peers that have not answered.
    silent: BTreeSet<String>,
}

impl Coordinator {
    /// Runs a trial to completion. Dropping this future cancels it.
    pub(in crate::server::node) async fn try_upgrade(
        &self,
        plan: UpgradePlan,
        to: UpgradeCluster,
        component: Bytes,
    ) -> Result<UpgradeTrial, RequestError> {
        check_digest(&component, to.component)?;
        let from = plan.genesis.component;
        if from == to.component {
            return Ok(UpgradeTrial::default());
        }

        let slot = Arc::clone(&self.trial_slots).acquire_owned().await.expect("the semaphore is never closed");
        let is_strict = wants_strict_upgrades(&component);
        if let Err(error) =
            self.receive_component(Genesis { component: to.component, ..plan.genesis.clone() }, component).await
        {
            return Err(RequestError::NotUpgraded(UpgradeRefusal::NotDistributed(vec![failure(&plan.leader, &error)])));
        }
        if self.registry.loaded_backend(to.component).is_none() {
            return Ok(UpgradeTrial::default());
        }

        let UpgradeArgument { drop: consent, migration } = UpgradeArgument::decode(&to.migration.unwrap_or_default());
        let purpose = Purpose::Upgrade { component: to.component, migration: migration.unwrap_or_default() };
        let gathered = self.gather_queries(&plan).await;
        let Some(result) = self.run_trial(plan.leader.name(), purpose, gathered, slot).await? else {
            return Ok(UpgradeTrial::default());
        };

        let mut trial = UpgradeTrial { from: Some(from), has_run: result.is_ok(), ..UpgradeTrial::default() };
        let objections = if is_strict { &mut trial.refusals } else { &mut trial.warnings };
        match result {
            Ok(found) => {
                for loss in found.losses {
                    let path = &loss.path;
                    if loss.kind == LossKind::Migrated {
                        trial.changes.push(loss.to_string());
                    } else if consent.contains(path) {
                        trial.changes.push(format!("{loss}: --drop {path} allows that"));
                    } else {
                        objections.push(format!("{loss}: {}, or accept that with --drop {path}", loss.kind.remedy()));
                    }
                }
                trial.changes.extend(found.notes);
                trial.breaking = found.breaking.map(Vec::from_iter);
            }
            Err(TrialError::NotRun(reason)) => objections.push(format!(
                "{} could not try the upgrade on a copy of the state: {reason}; --skip-trial upgrades without a trial",
                plan.leader
            )),
            Err(TrialError::Refused(refusal)) => return Err(RequestError::NotUpgraded(refusal)),
        }
        Ok(trial)
    }

    /// Tries a hand-over to the running build of the peer with this name.
    pub(in crate::server::node) async fn try_hand_over(&self, peer: &str) -> Result<Outcome, RequestError> {
        let slot = Arc::clone(&self.trial_slots).acquire_owned().await.expect("the semaphore is never closed");
        let plan = self.plan_upgrade(peer, PLAN_TIMEOUT_MS).await?;
        self.run_trial(peer, Purpose::HandOver, self.gather_queries(&plan).await, slot).await
    }

    pub(in crate::server::node) fn order_trial(
        &self,
        purpose: Purpose,
        reply: oneshot::Sender<Outcome>,
        slot: OwnedSemaphorePermit,
    ) -> TrialOrder {
        TrialOrder { purpose, queries: Vec::new(), min_free_bytes: self.min_free_bytes, reply, slot }
    }

    /// Adds the queries of the other peers to the order of a leader's own trial, and passes it on.
    pub(in crate::server::node) async fn begin_trial(self, peer: String, mut order: TrialOrder) {
        // Dropping the order tells the event loop that the peer no longer leads.
        let Ok(plan) = self.plan_upgrade(&peer, PLAN_TIMEOUT_MS).await else { return };
        order.queries = self.gather_queries(&plan).await.queries;
        let _ = self.events.send(CoordinatorEvent::Upgrade(UpgradeEvent::Try { peer, order }.into())).await;
    }

    /// Returns the queries that a peer on this node has sampled, if the node `from` hosts another of its members.
    pub(in crate::server::node) async fn sampled_queries(
        &self,
        peer: String,
        cluster: ClusterId,
        from: NodeAddr,
    ) -> ExtensionReply {
        let event = |reply| CoordinatorEvent::Upgrade(UpgradeEvent::Samples { peer, cluster, from, reply }.into());
        let samples = self.events.ask(event).await.unwrap_or_default();
        let queries = samples.into_iter().filter(|sample| sample.kind == SampleKind::Query);
        ExtensionReply::SampledQueries(queries.map(|query| (query.caller.client, query.data)).collect())
    }

    /// Any peer answers queries, and a new leader has seen none.
    async fn gather_queries(&self, plan: &UpgradePlan) -> Gathered {
        let ask = async |peer: &PeerId| {
            let cluster = plan.genesis.cluster;
            let request = ExtensionRequest::SampledQueries { peer: peer.name().to_owned(), cluster };
            let asking = self.client.call_reconnecting(peer.node(), request, SAMPLES_TIMEOUT);
            match timeout(SAMPLES_TIMEOUT, asking).await {
                Ok(Ok(Some(ExtensionReply::SampledQueries(queries)))) => Ok(queries),
                // Nodes before version 0.6.0 take no samples.
                Ok(Ok(None)) => Ok(Vec::new()),
                _ => Err(peer.to_string()),
            }
        };
        let others = plan.members.iter().map(|(_, peer)| peer).filter(|peer| *peer.node() != self.node);
        let answers = join_all(others.map(ask).collect::<Vec<_>>()).await;

        let silent = answers.iter().filter_map(|answer| answer.as_ref().err().cloned()).collect();
        let queries = answers.into_iter().flatten().flat_map(|queries| queries.into_iter().take(MAX_QUERIES_PER_PEER));
        Gathered { queries: queries.map(|(client, data)| Sample::query(client, data)).collect(), silent }
    }

    async fn run_trial(
        &self,
        peer: &str,
        purpose: Purpose,
        Gathered { queries, silent }: Gathered,
        slot: OwnedSemaphorePermit,
    ) -> Result<Outcome, RequestError> {
        let (reply, result) = oneshot::channel();
        let event = UpgradeEvent::Try {
            peer: peer.to_owned(),
            order: TrialOrder { queries, ..self.order_trial(purpose, reply, slot) },
        };
        self.events.send(CoordinatorEvent::Upgrade(event.into())).await?;

        let not_running = |_| Some(Err(TrialError::NotRun("its backend is not running".to_owned())));
        let mut outcome = result.await.unwrap_or_else(not_running);
        if let Some(Ok(trial)) = &mut outcome {
            trial.note_missing_samples(&silent);
        }
        Ok(outcome)
    }
}

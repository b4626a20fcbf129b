//! Has the leader try an upgrade or a hand-over of a backend, and decides which of the findings stop it.
//! [`workers::backend::trial`](crate::server::workers::backend::trial) runs the trial.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::description::UpgradeArgument;
use crate::machine::Genesis;
use crate::protocol::{RequestError, UpgradeCluster, UpgradeRefusal, UpgradeTrial};
use crate::server::node::coordinator::{Coordinator, check_digest, failure};
use crate::server::node::messages::event::{CoordinatorEvent, UpgradeEvent};
use crate::server::node::messages::plan::UpgradePlan;
use crate::server::workers::backend::trial::order::{Build, Findings, LossKind, Trial, TrialError, TrialOrder};
use crate::wasm::wants_strict_upgrades;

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
        if let Err(error) = self.receive_component(Genesis { component: to.component, ..plan.genesis }, component).await
        {
            return Err(RequestError::NotUpgraded(UpgradeRefusal::NotDistributed(vec![failure(&plan.leader, &error)])));
        }
        if self.registry.loaded_backend(to.component).is_none() {
            return Ok(UpgradeTrial::default());
        }

        let UpgradeArgument { drop: consent, migration } = UpgradeArgument::decode(&to.migration.unwrap_or_default());
        let build = Build::Other { component: to.component, migration: migration.unwrap_or_default() };
        let result = self.run_trial(plan.leader.name(), build, slot).await?;

        let mut trial = UpgradeTrial { from: Some(from), has_run: result.is_ok(), ..UpgradeTrial::default() };
        let objections = if is_strict { &mut trial.refusals } else { &mut trial.warnings };
        match result.map(|trial| trial.findings) {
            Ok(Findings::Needless) => return Ok(UpgradeTrial::default()),
            Ok(Findings::Unchecked(reason)) => {
                trial.changes.push(format!("could not check whether the new build keeps all of the state: {reason}"));
            }
            Ok(Findings::Losses(losses)) => {
                for loss in losses {
                    let path = &loss.path;
                    if loss.kind == LossKind::Migrated {
                        trial.changes.push(loss.to_string());
                    } else if consent.contains(path) {
                        trial.changes.push(format!("{loss}: --drop {path} allows that"));
                    } else {
                        objections.push(format!("{loss}: {}, or accept that with --drop {path}", loss.kind.remedy()));
                    }
                }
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
    pub(in crate::server::node) async fn try_hand_over(
        &self,
        peer: &str,
    ) -> Result<Result<Trial, TrialError>, RequestError> {
        let slot = Arc::clone(&self.trial_slots).acquire_owned().await.expect("the semaphore is never closed");
        self.run_trial(peer, Build::Own, slot).await
    }

    async fn run_trial(
        &self,
        peer: &str,
        build: Build,
        slot: OwnedSemaphorePermit,
    ) -> Result<Result<Trial, TrialError>, RequestError> {
        let (reply, result) = oneshot::channel();
        let event = UpgradeEvent::Try { peer: peer.to_owned(), order: TrialOrder { build, reply, slot } };
        self.events.send(CoordinatorEvent::Upgrade(event.into())).await?;
        Ok(result.await.unwrap_or_else(|_| Err(TrialError::NotRun("its backend is not running".to_owned()))))
    }
}

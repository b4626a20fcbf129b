//! Starts canaries. A canary is a candidate component that runs alongside a peer's own before the cluster is upgraded
//! to it. [`workers::canary`](crate::server::workers::canary) runs them.
//!
//! Only the peer's own node is involved. The peer must not be the leader, so that the canary's CPU usage does not delay
//! writes. It need not be a learner: no thread waits for a canary, and learners become voters as soon as they catch up.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::machine::Genesis;
use crate::protocol::{CanaryEnd, CanaryReport, MAX_CANARY_MS, RequestError, RunCanary, UpgradeRefusal};
use crate::server::node::coordinator::{Coordinator, MAX_CANARIES, check_digest, failure};
use crate::server::node::messages::event::{CanaryEvent, CoordinatorEvent};
use crate::server::node::messages::plan::CanaryPlan;
use crate::server::node::network::NodeCallError;
use crate::server::workers::canary::CanaryOrder;

impl Coordinator {
    /// Asks the event loop whether a canary may run alongside a peer.
    pub(in crate::server::node) async fn plan_canary(&self, peer: &str) -> Result<CanaryPlan, RequestError> {
        let peer = peer.to_owned();
        let planned = self.events.ask(|reply| CoordinatorEvent::Canary(CanaryEvent::Plan { peer, reply })).await;
        planned?
    }

    /// Whether a canary runs on this node.
    pub(crate) fn has_canary(&self) -> bool {
        self.canary_slots.available_permits() < MAX_CANARIES
    }

    /// Runs a canary to completion. Dropping this future cancels the canary.
    pub(in crate::server::node) async fn run_canary(
        &self,
        plan: CanaryPlan,
        canary: RunCanary,
        component: Bytes,
    ) -> Result<CanaryReport, RequestError> {
        let RunCanary { upgrade, max_commands, max_ms } = canary;
        let invalid = |reason: &str| RequestError::Invalid { reason: reason.to_owned() };
        check_digest(&component, upgrade.component)?;
        let slot = Arc::clone(&self.canary_slots).try_acquire_owned();
        let slot = slot.map_err(|_| invalid("another canary runs on this node: try again when it has finished"))?;
        let CanaryPlan { peer, genesis, applied } = plan;
        let genesis = Genesis { component: upgrade.component, ..genesis };
        if let Err(error) = self.receive_component(genesis, component).await {
            return Err(match error {
                NodeCallError::Refused(_) => {
                    RequestError::NotUpgraded(UpgradeRefusal::NotDistributed(vec![failure(&peer, &error)]))
                }
                _ => RequestError::Stopping,
            });
        }
        let (reply, report) = oneshot::channel();
        let order = CanaryOrder {
            component: upgrade.component,
            migration: upgrade.migration,
            max_commands,
            max_time: Duration::from_millis(max_ms.min(MAX_CANARY_MS)),
            reply,
            slot,
        };
        let begin = CanaryEvent::Begin { peer: peer.name().to_owned(), order };
        self.events.send(CoordinatorEvent::Canary(begin)).await?;
        Ok(report.await.unwrap_or_else(|_| {
            let reason = "the peer's node could not run the canary; its log has the reason";
            CanaryReport::without_commands(applied, CanaryEnd::Interrupted(reason.to_owned()))
        }))
    }
}

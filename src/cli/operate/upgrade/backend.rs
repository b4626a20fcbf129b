//! Plans the upgrade of a backend: finds the undelivered events and the timers that it would lose.

use bytes::Bytes;
use tokio::sync::OnceCell;

use crate::cli::common::output::Failure;
use crate::protocol::UpgradePlan;
use crate::protocol::pending_work::{PendingWork, TIMERS_LOST};
use crate::util::task;
use crate::wasm::Inspection;

/// A component that is compiled here only if a cluster has something to lose.
pub(super) struct NewBackend {
    component: Bytes,
    inspection: OnceCell<Inspection>,
}

impl NewBackend {
    pub(super) fn new(component: Bytes) -> Self {
        Self { component, inspection: OnceCell::new() }
    }

    /// A core module shows only when it is compiled that it is a service instead.
    pub(super) async fn is_service(&self) -> Result<bool, Failure> {
        Ok(self.inspect().await?.interface.is_some())
    }

    pub(super) async fn plan(&self, pending: &PendingWork, drop: &[String]) -> Result<UpgradePlan, Failure> {
        let mut plan = UpgradePlan::default();
        if !pending.has_timers && pending.backlogs.is_empty() {
            return Ok(plan);
        }

        let inspection = self.inspect().await?;
        if pending.has_timers && !inspection.has_timers {
            plan.changes.push(format!("warning: {TIMERS_LOST}"));
        }
        let Some(started) = inspection.first_calls.as_ref().filter(|first| !first.calls.is_empty()) else {
            plan.changes
                .push("warning: cannot list its streams, since it does not start with the default budgets".to_owned());
            return Ok(plan);
        };
        for backlog in &pending.backlogs {
            if started.streams.iter().all(|stream| *stream.name != backlog.stream) {
                plan.lose_backlog(backlog, drop);
            }
        }
        Ok(plan)
    }

    async fn inspect(&self) -> Result<&Inspection, Failure> {
        let component = self.component.clone();
        let compile = async || {
            // On another thread, so that the client's connections stay alive.
            let compiling = task::spawn_blocking(move || Inspection::of_cached(&component));
            let inspection = compiling.await.map_err(|error| Failure::failed(error.to_string()))?;
            inspection.map_err(|error| Failure::failed(error.to_string()))
        };
        match self.inspection.get_or_try_init(compile).await? {
            Inspection { refusal: Some(reason), .. } => {
                Err(Failure::failed(format!("nodes would refuse it: {reason}")))
            }
            inspection => Ok(inspection),
        }
    }
}

//! Machines that offer views of their state: services.
//!
//! A view is made in an instant and stays as it is. So other threads answer queries from it, each by itself, and write
//! snapshots, while the machine goes on. That makes live queries possible as well.

use crate::machine::{Machine, MachineView, Runner};
use crate::node::workers::host::MachineHost;
use crate::node::workers::job::MachineEvent;
use crate::node::workers::task::{QueryTask, ViewTask};
use crate::replica::Query;

/// Why live queries are refused.
const NO_LIVE_QUERIES: &str =
    "live queries need a service; this cluster runs a backend: use a session and its triggers";

impl MachineHost {
    /// Takes the queries that the last job has left for other threads.
    pub(in crate::node::workers) fn take_view_tasks(&mut self) -> Vec<ViewTask> {
        std::mem::take(&mut self.view_tasks)
    }

    /// Has other threads answer queries from a view.
    pub(super) fn query_view(&mut self, view: &MachineView, queries: Vec<Query>) {
        let task = |query| {
            let (view, state) = (view.clone(), self.state_mark.clone());
            ViewTask::Query(QueryTask { query, view, state, checkpoint: self.source.checkpoint.clone() })
        };
        self.view_tasks.extend(queries.into_iter().map(task));
    }

    /// Has other threads answer the live queries whose answers may have changed.
    pub(super) fn run_live_queries(&mut self) -> Option<MachineEvent> {
        if !self.live_queries.has_outdated() {
            return None;
        }
        let runner = self.runner.as_mut()?;
        if let Err(error) = runner.reload(&mut self.source) {
            return Some(self.fail(error.to_string()));
        }
        match runner.machine()?.view() {
            Some(view) => self.view_tasks.extend(self.live_queries.runs(&view).into_iter().map(ViewTask::Live)),
            None => self.live_queries.refuse_all(NO_LIVE_QUERIES),
        }
        None
    }

    /// Reports the machine's next deadline if it has changed.
    pub(super) fn changed_deadline(&mut self) -> Option<MachineEvent> {
        let deadline_ms = self.runner.as_ref().and_then(Runner::machine).map(Machine::next_deadline_ms)?;
        let before_ms = std::mem::replace(&mut self.deadline_ms, deadline_ms);
        (before_ms != deadline_ms).then_some(MachineEvent::Deadline(deadline_ms))
    }
}

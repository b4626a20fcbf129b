//! Applies entries to a service's machine, and starts its queries.

use crate::machine::{Machine, Run};
use crate::replica::Query;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::HostError;
use crate::server::workers::service::checkpoints::Checkpoints;
use crate::server::workers::service::live_queries::LiveQueries;
use crate::server::workers::service::prefetch::Prefetcher;
use crate::server::workers::service::query::QueryTask;
use crate::server::workers::task::ReadTask;
use crate::sys::clock::thread_cpu_time;

/// The part of a host that runs a service.
#[derive(Default)]
pub(in crate::server::workers) struct ServiceHost {
    pub(in crate::server::workers) live_queries: LiveQueries,
    pub(in crate::server::workers) checkpoints: Checkpoints,
    pub(in crate::server::workers) prefetcher: Prefetcher,
    /// Whether the replica knows that it runs a service.
    is_reported: bool,
}

impl ServiceHost {
    pub(in crate::server::workers) fn apply(&mut self, common: &mut Common, run: &Run) -> Result<(), HostError> {
        let Some(runner) = &mut common.runner else { return Ok(()) };
        let before = thread_cpu_time();
        let cold = runner.machine().filter(|_| self.prefetcher.is_useful(run.entries.len()));
        let calls = cold.and_then(|machine| machine.trial_calls(&run.entries));
        let outcome = self.prefetcher.run(run.entries.len(), calls, || runner.apply(run, &mut common.source))?;
        self.checkpoints.applied(&outcome.applied, thread_cpu_time().saturating_sub(before));

        self.live_queries.applied(&outcome.applied);
        if let Some(last) = run.entries[..outcome.applied.len()].last() {
            self.live_queries.time_has_reached(last.time_ms);
        }
        common.applied(run, outcome);
        Ok(())
    }

    /// Hands queries to other threads, with a view of the current state.
    pub(in crate::server::workers) fn query(common: &mut Common, queries: Vec<Query>) {
        let Some(view) = common.machine().and_then(Machine::view) else { return };
        for query in queries {
            let (view, state) = (view.clone(), common.state_mark.clone());
            let checkpoint = common.source.checkpoint.clone();
            common.tasks.reads.push(ReadTask::Query(QueryTask { query, view, state, checkpoint }));
        }
    }

    /// Hands the live queries whose answers may have changed to other threads.
    pub(in crate::server::workers) fn start_live_queries(&mut self, common: &mut Common) -> Result<(), HostError> {
        let Some(runner) = common.runner.as_mut().filter(|_| self.live_queries.has_outdated()) else { return Ok(()) };
        runner.reload(&mut common.source)?;
        if let Some(view) = runner.machine().and_then(Machine::view) {
            common.tasks.reads.extend(self.live_queries.runs(&view).into_iter().map(ReadTask::Live));
        }
        Ok(())
    }

    /// Adds to the events of a job, which begin at `first_event`.
    pub(in crate::server::workers) fn report(&mut self, common: &mut Common, first_event: usize) {
        let mut events = Vec::new();
        if common.source.checkpoint.is_some() && !std::mem::replace(&mut self.is_reported, true) {
            events.push(MachineEvent::RunsService);
        }
        self.checkpoints.report(common, &mut events);
        // The replica must know this before it reacts to applied entries by issuing more.
        let is_applied = |at: &usize| matches!(common.events[*at], MachineEvent::Applied(_));
        let at = (first_event..common.events.len()).find(is_applied).unwrap_or(common.events.len());
        common.events.splice(at..at, events);
        common.events.extend(self.live_queries.changed_deadline().map(MachineEvent::LiveDeadline));
    }
}

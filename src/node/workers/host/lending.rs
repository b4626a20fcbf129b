//! Lends query machines to other threads, so that a long query delays no command.
//!
//! If the peer has no other job, the same thread goes on with the queries, and none is woken.

use crate::machine::{Machine, RunError, Runner};
use crate::node::workers::backend::build::BuildTask;
use crate::node::workers::backend::query_batch::{BatchTask, Returned};
use crate::node::workers::backend::query_machine::{QueryMachine, cannot_be_made};
use crate::node::workers::backend::query_machines::{Loan, QueryMachines};
use crate::node::workers::host::{MachineHost, has_view};
use crate::node::workers::job::{MachineEvent, MachineJob};
use crate::node::workers::rebuild::RebuildError;
use crate::node::workers::task::ViewTask;
use crate::protocol::RequestError;
use crate::replica::{Job, Query, QueryAnswer};
use crate::types::Index;

impl MachineHost {
    /// Has query machines answer from the state of the main machine, which is alive and has applied entry `at`.
    pub(super) fn ask_query_machine(
        &mut self,
        at: Index,
        mut queries: Vec<Query>,
    ) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        let mut answers = Vec::new();
        if self.has_loans() || self.has_machine_for(&mut queries, &mut answers)? {
            self.queue_queries(at, queries);
        }
        Ok(if answers.is_empty() { Vec::new() } else { vec![MachineEvent::Answered(answers)] })
    }

    pub(super) fn has_loans(&self) -> bool {
        self.query_machines.as_ref().is_some_and(QueryMachines::has_loans)
    }

    /// Gives queries to a machine that is here, or lets them wait for one that is lent.
    pub(super) fn queue_queries(&mut self, at: Index, queries: Vec<Query>) {
        let Some(machines) = &mut self.query_machines else { return };
        machines.wait(at, queries);
        self.lend();
    }

    /// Makes the query machine if queries need it, and returns whether any are left for it. The others are answered
    /// without it, or wait until another thread has made it.
    fn has_machine_for(
        &mut self,
        queries: &mut Vec<Query>,
        answers: &mut Vec<QueryAnswer>,
    ) -> Result<bool, RunError<RebuildError>> {
        let must_wait = self.lacks_query_machine();
        let (Some(runner), Some(machines)) = (&mut self.runner, &mut self.query_machines) else { return Ok(false) };
        if !machines.is_made() {
            answer_without_backend(runner, queries, answers);
        }
        if machines.is_made() || queries.is_empty() {
            return Ok(!queries.is_empty());
        }
        if must_wait {
            self.make_query_machine(std::mem::take(queries));
            return Ok(false);
        }
        let error = match machines.make(runner, &mut self.capturer, &mut self.source)? {
            Ok(()) if machines.is_made() => return Ok(true),
            // A snapshot has replaced the log, and is restored soon.
            Ok(()) => RequestError::Overloaded,
            Err(reason) => cannot_be_made(&reason),
        };
        let index = runner.applied();
        let fail = |query: Query| QueryAnswer { requester: query.requester, index, result: Err(error.clone()) };
        answers.extend(queries.drain(..).map(fail));
        Ok(false)
    }

    fn lend(&mut self) {
        // Otherwise the queries come again as a job when the last loan has ended.
        let runner = self.runner.as_ref().filter(|runner| runner.machine().is_some() && !has_view(runner));
        let (Some(runner), Some(machines)) = (runner, &mut self.query_machines) else { return };
        for Loan { number, machine, batch } in machines.lend(runner.applied()) {
            let (at, source, state) = (runner.at(), self.source.clone(), self.state_mark.clone());
            self.view_tasks.push(ViewTask::Batch(Box::new(BatchTask { number, machine, batch, at, source, state })));
        }
    }

    /// A query machine is back, or has died: goes on with the queries that have waited.
    pub(super) fn end_loan(&mut self, returned: Returned) -> Vec<MachineEvent> {
        if self.query_machines.as_mut().is_some_and(|machines| machines.end_loan(returned)) {
            self.make_spares();
        }
        self.lend();
        let stranded = self.query_machines.as_mut().and_then(QueryMachines::take_stranded);
        stranded.map_or_else(Vec::new, |(at, queries)| self.run(MachineJob::Replica(Job::Query(at, queries))))
    }

    fn make_spares(&mut self) {
        let (Some(runner), Some(machines)) = (&self.runner, &mut self.query_machines) else { return };
        let Some(memory) = runner.machine().and_then(Machine::memory) else { return };
        for number in machines.order_spares(memory.used_bytes) {
            let (target, source) = (runner.target().clone(), self.source.clone());
            self.build_tasks.push(BuildTask::Spare { number, target, source });
        }
    }

    /// Another thread has made a spare, or has failed to.
    pub(super) fn spare_made(&mut self, number: u64, copy: Option<Runner>) {
        let Some(machines) = &mut self.query_machines else { return };
        machines.take_back(number, copy.map(QueryMachine::new).unwrap_or_default());
        self.lend();
    }
}

/// Takes out and answers the queries for which the backend need not be called.
fn answer_without_backend(runner: &Runner, queries: &mut Vec<Query>, answers: &mut Vec<QueryAnswer>) {
    let Some(machine) = runner.machine() else { return };
    queries.retain(|query| {
        let Err(result) = query.for_backend(machine) else { return true };
        answers.push(QueryAnswer { requester: query.requester, index: runner.applied(), result });
        false
    });
}

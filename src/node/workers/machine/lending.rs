//! Lends the query machine to another thread for each batch of queries, so that a long query delays no command.
//!
//! There is one such machine, so later queries wait until it is back. If the peer has no other job, the same thread goes on
//! with the queries, and none is woken.

use crate::machine::{RunError, Runner};
use crate::node::workers::job::{MachineEvent, MachineJob};
use crate::node::workers::machine::MachineHost;
use crate::node::workers::query_machine::{Loan, QueryMachine, Returned, cannot_be_made};
use crate::node::workers::rebuild::RebuildError;
use crate::node::workers::view_task::{BatchTask, ViewTask};
use crate::protocol::RequestError;
use crate::replica::{Job, Query, QueryAnswer, Replica};
use crate::types::Index;

impl MachineHost {
    /// Has the query machine answer from the state of the main machine, which is alive and has applied entry `at`.
    pub(super) fn ask_query_machine(
        &mut self,
        at: Index,
        mut queries: Vec<Query>,
    ) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        if let Some(loan) = &mut self.loan {
            loan.wait(at, queries);
            return Ok(Vec::new());
        }
        // Many may have waited, and the answers to a batch are all in memory at once.
        let later = queries.split_off(queries.len().min(Replica::MAX_QUERIES_PER_JOB));
        let mut answers = Vec::new();
        if self.has_machine_for(&mut queries, &mut answers)? || !later.is_empty() {
            self.lend(queries, Loan { at, waiting: later });
        }
        Ok(if answers.is_empty() { Vec::new() } else { vec![MachineEvent::Answered(answers)] })
    }

    /// Makes the query machine if queries need it, and returns whether any are left for it. The others are answered
    /// without it, or wait until another thread has made it.
    fn has_machine_for(
        &mut self,
        queries: &mut Vec<Query>,
        answers: &mut Vec<QueryAnswer>,
    ) -> Result<bool, RunError<RebuildError>> {
        let must_wait = self.lacks_query_machine();
        let (Some(runner), Some(machine)) = (&mut self.runner, &mut self.query_machine) else { return Ok(false) };
        if !machine.is_made() {
            answer_without_backend(runner, queries, answers);
        }
        if machine.is_made() || queries.is_empty() {
            return Ok(!queries.is_empty());
        }
        if must_wait {
            self.make_query_machine(std::mem::take(queries));
            return Ok(false);
        }
        let error = match machine.make(runner, &mut self.capturer, &mut self.source)? {
            Ok(()) if machine.is_made() => return Ok(true),
            // A snapshot has replaced the log, and is restored soon.
            Ok(()) => RequestError::Overloaded,
            Err(reason) => cannot_be_made(&reason),
        };
        let index = runner.applied();
        let fail = |query: Query| QueryAnswer { requester: query.requester, index, result: Err(error.clone()) };
        answers.extend(queries.drain(..).map(fail));
        Ok(false)
    }

    fn lend(&mut self, queries: Vec<Query>, loan: Loan) {
        let (Some(runner), Some(machine)) = (&self.runner, &mut self.query_machine) else { return };
        let (machine, source, state) =
            (machine.lend(!queries.is_empty()), self.source.clone(), self.state_mark.clone());
        self.view_tasks.push(ViewTask::Batch(Box::new(BatchTask { machine, queries, at: runner.at(), source, state })));
        self.loan = Some(loan);
    }

    /// The query machine is back, or has died: goes on with the queries that have waited.
    pub(super) fn end_loan(&mut self, Returned { machine, mut unanswered }: Returned) -> Vec<MachineEvent> {
        let (Some(loan), Some(own)) = (self.loan.take(), &mut self.query_machine) else { return Vec::new() };
        own.take_back(machine);
        unanswered.extend(loan.waiting);
        if !unanswered.is_empty() {
            return self.run(MachineJob::Replica(Job::Query(loan.at, unanswered)));
        }
        // Commands are not to wait for what it has missed either.
        if self.query_machine.as_ref().is_some_and(QueryMachine::is_far_behind) {
            self.lend(Vec::new(), Loan { at: Index::ZERO, waiting: Vec::new() });
        }
        Vec::new()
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

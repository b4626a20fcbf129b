//! Large states: to make a machine takes seconds, so another thread does it ([`build`](crate::node::workers::backend::build)),
//! and the peer goes on meanwhile.
//!
//! - While the main machine is rebuilt, because it has died, the peer's jobs wait. Queries do not: the query machine
//!   answers them from the last state of the main machine, which is all that any client knows of.
//!   If the machine offers views, they are answered from the last one before the entries of which it has died.
//! - While the query machine is made, queries wait, and the main machine goes on. On a leader it is made before the
//!   first query, and after a restart beside the main machine ([`first_query_machine`](super::first_query_machine)).

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use crate::machine::{Attempt, Budget, Machine, MachineView, Run, RunError, RunOutcome, Runner};
use crate::node::workers::backend::build::{BuildTask, Built};
use crate::node::workers::backend::query_machine::cannot_be_made;
use crate::node::workers::host::{MachineHost, has_view};
use crate::node::workers::job::{MachineEvent, MachineJob};
use crate::node::workers::rebuild::RebuildError;
use crate::replica::{Job, Query, QueryAnswer, Replica};
use crate::types::{HashChain, Index};

/// The memory with which an instance is large, in bytes. To restore it takes a tenth of a second.
pub(super) const LARGE_STATE_BYTES: u64 = 64 << 20;

/// The number of entries that a new query machine applies on the thread of the main machine, which waits meanwhile. If
/// it is further behind, it first catches up on the other thread.
const MAX_BEHIND: u64 = 64;

/// By how much that number grows each time it is exceeded, so that queries are answered under any load.
const MAX_BEHIND_GROWTH: u64 = 4;

/// The main machine is being rebuilt.
pub(super) struct Rebuilding {
    /// Its last state.
    at: (Index, HashChain),
    /// A state that it had shortly before, if it offers views.
    view: Option<MachineView>,
    /// The jobs that wait. A replica limits its outstanding jobs, and so their number.
    jobs: VecDeque<MachineJob>,
}

/// The query machine is being made.
pub(super) struct MakingQueryMachine {
    number: u64,
    /// The queries that wait. A replica limits its outstanding queries, and so their number.
    queries: Vec<Query>,
    /// How far behind it may be when it is taken over: from [`MAX_BEHIND`].
    max_behind: u64,
}

impl MakingQueryMachine {
    pub(super) fn new(number: u64, queries: Vec<Query>) -> Self {
        Self { number, queries, max_behind: MAX_BEHIND }
    }
}

impl Rebuilding {
    /// Whether the last state of the main machine is what a query at this entry is to see.
    fn has_state_at(&self, at: Index) -> bool {
        at <= self.at.0 && !self.is_replaced()
    }

    /// The view that is to answer a query at this entry.
    fn view_at(&self, at: Index) -> Option<MachineView> {
        self.view.clone().filter(|view| at <= view.applied().index && !self.is_replaced())
    }

    fn is_replaced(&self) -> bool {
        let replaces_state = |job: &MachineJob| matches!(job, MachineJob::Replica(Job::Restore(_) | Job::Rewind(..)));
        self.jobs.iter().any(replaces_state)
    }
}

impl MachineHost {
    /// Takes the tasks that the last job has left for other threads. Each result must come back as
    /// [`MachineJob::Built`].
    pub(in crate::node::workers) fn take_build_tasks(&mut self) -> Vec<BuildTask> {
        std::mem::take(&mut self.build_tasks)
    }

    /// Notes how much memory the main machine takes, for the status.
    pub(super) fn note_memory(&self) {
        if self.rebuilding.is_none() {
            let machine = self.runner.as_ref().and_then(Runner::machine);
            let memory = machine.and_then(Machine::memory).map_or(0, |memory| memory.used_bytes);
            self.memory_bytes.store(memory, Ordering::Relaxed);
        }
    }

    /// Whether a machine with this state should be made on another thread.
    fn is_large(&self) -> bool {
        let machine = self.runner.as_ref().and_then(Runner::machine);
        machine.and_then(Machine::memory).is_some_and(|memory| memory.used_bytes >= self.large_state_bytes)
    }

    /// Applies entries. If the machine dies and its state is large, it is rebuilt later, and the caller learns at once
    /// what has killed it, as far as that is known.
    pub(super) fn apply(&mut self, run: Run) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        let is_large = self.is_large();
        let Some(runner) = &mut self.runner else { return Ok(Vec::new()) };
        if !is_large {
            let outcome = runner.apply(&run, &mut self.source)?;
            return self.applied(&run, outcome);
        }
        let view = runner.machine().and_then(Machine::view);
        let Attempt::Known(outcome) = runner.try_apply(&run, &mut self.source)? else {
            self.rebuild(Some(run), view);
            return Ok(Vec::new());
        };
        let mut events = self.applied(&run, outcome)?;
        events.extend(self.rebuild_if_dead(view));
        // Only a leader applies entries within this budget.
        let leads = run.rulings.budget == Budget::Configured;
        if leads && self.may_prepare_queries && self.lacks_query_machine() {
            self.make_query_machine(Vec::new());
        }
        Ok(events)
    }

    fn rebuild_if_dead(&mut self, view: Option<MachineView>) -> Option<MachineEvent> {
        let is_dead = self.runner.as_ref().is_some_and(Runner::is_unloaded);
        is_dead.then(|| {
            self.rebuild(None, view);
            MachineEvent::Rebuilding
        })
    }

    fn rebuild(&mut self, suspects: Option<Run>, view: Option<MachineView>) {
        let Some(runner) = self.runner.take() else { return };
        let (peer, entry) = (self.source.incarnation, runner.applied());
        tracing::warn!(%peer, %entry, "the machine has died, and to rebuild its large state may take seconds");
        self.rebuilding = Some(Rebuilding { at: runner.at(), view, jobs: VecDeque::new() });
        self.build_tasks.push(BuildTask::Main { runner, suspects, source: self.source.clone() });
    }

    /// Does a job while the main machine is rebuilt, or lets it wait.
    pub(super) fn run_while_rebuilding(&mut self, job: MachineJob) -> Vec<MachineEvent> {
        let Some(rebuilding) = &mut self.rebuilding else { return Vec::new() };
        let job = match job {
            MachineJob::Replica(Job::Query(at, queries)) => match rebuilding.view_at(at) {
                Some(view) => {
                    self.query_view(&view, queries);
                    return Vec::new();
                }
                None => MachineJob::Replica(Job::Query(at, queries)),
            },
            job => job,
        };
        let job = match (job, &mut self.query_machines) {
            (MachineJob::Built(Built::Main(result)), _) => return self.rebuilt(result),
            (MachineJob::Replica(Job::Query(at, queries)), Some(machines)) if rebuilding.has_state_at(at) => {
                let batch = &queries[..queries.len().min(Replica::MAX_QUERIES_PER_JOB)];
                let answers = machines.answer(batch, rebuilding.at, &mut self.source);
                let rest = queries[answers.len()..].to_vec();
                if !rest.is_empty() {
                    rebuilding.jobs.push_back(MachineJob::Replica(Job::Query(at, rest)));
                }
                return if answers.is_empty() { Vec::new() } else { vec![MachineEvent::Answered(answers)] };
            }
            (job, _) => job,
        };
        rebuilding.jobs.push_back(job);
        Vec::new()
    }

    /// The main machine is rebuilt: does the jobs that have waited for it.
    fn rebuilt(&mut self, result: Result<(Runner, Option<(Run, RunOutcome)>), String>) -> Vec<MachineEvent> {
        let (view, jobs) =
            self.rebuilding.take().map_or_else(Default::default, |rebuilding| (rebuilding.view, rebuilding.jobs));
        let applied = result.and_then(|(runner, found)| {
            self.runner = Some(runner);
            let applied = found.map_or(Ok(Vec::new()), |(run, outcome)| self.applied(&run, outcome));
            applied.map_err(|error| error.to_string())
        });
        let mut events = match applied {
            Ok(events) => events,
            Err(reason) => {
                self.end_canary("the peer's machine has stopped");
                self.runner = None;
                return vec![MachineEvent::Stopped(reason)];
            }
        };
        events.push(self.rebuild_if_dead(view).unwrap_or(MachineEvent::Started));
        for job in jobs {
            events.extend(self.run(job));
        }
        events
    }

    /// Whether queries must wait until another thread has made a machine for them.
    pub(super) fn lacks_query_machine(&self) -> bool {
        let is_missing = self.query_machines.as_ref().is_some_and(|machines| !machines.is_made());
        let needs_one = || !self.runner.as_ref().is_some_and(has_view);
        is_missing && (self.making_query_machine.is_some() || self.is_large() && needs_one())
    }

    /// Has another thread make the query machine, unless it does so already.
    pub(super) fn make_query_machine(&mut self, queries: Vec<Query>) {
        if let Some(making) = &mut self.making_query_machine {
            return making.queries.extend(queries);
        }
        self.query_machine_count += 1;
        self.making_query_machine = Some(MakingQueryMachine::new(self.query_machine_count, queries));
        self.go_on_with_query_machine(None);
    }

    fn go_on_with_query_machine(&mut self, machine: Option<Box<Machine>>) {
        let (number, source) = (self.query_machine_count, self.source.clone());
        let target = self.runner.as_ref().map(|runner| runner.target().clone());
        self.build_tasks.extend(target.map(|target| BuildTask::Query { number, machine, target, source }));
    }

    /// The state from which the query machine is made is replaced. Returns the queries that wait for it.
    pub(super) fn stop_making_query_machine(&mut self) -> Option<MachineEvent> {
        let queries = self.making_query_machine.take()?.queries;
        (!queries.is_empty()).then_some(MachineEvent::Declined(queries))
    }

    /// The query machine is made, but may be behind the main machine. Once it is not, it answers the queries that wait.
    pub(super) fn query_machine_made(
        &mut self,
        number: u64,
        result: Result<Option<Box<Machine>>, String>,
    ) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        let is_current = self.making_query_machine.as_ref().is_some_and(|making| making.number == number);
        let Some(runner) = self.runner.as_ref().filter(|_| is_current) else { return Ok(Vec::new()) };
        let machine = match result {
            Ok(Some(machine)) => machine,
            Ok(None) => return Ok(self.stop_making_query_machine().into_iter().collect()),
            Err(reason) => {
                tracing::error!(peer = %self.source.incarnation, reason, "the query machine cannot be made");
                self.may_prepare_queries = false;
                let queries = self.making_query_machine.take().map_or_else(Vec::new, |making| making.queries);
                let (index, error) = (runner.applied(), cannot_be_made(&reason));
                let answer =
                    |query: Query| QueryAnswer { requester: query.requester, index, result: Err(error.clone()) };
                return Ok(vec![MachineEvent::Answered(queries.into_iter().map(answer).collect())]);
            }
        };
        let behind = runner.applied().0.saturating_sub(machine.applied().index.0);
        if let Some(making) = self.making_query_machine.as_mut().filter(|making| behind > making.max_behind) {
            making.max_behind *= MAX_BEHIND_GROWTH;
            self.go_on_with_query_machine(Some(machine));
            return Ok(Vec::new());
        }
        // If that fails, the queries come again, and another machine is made.
        let machine = runner.target().advance(*machine, &mut self.source);
        let (Ok(Some(machine)), Some(machines)) = (machine, &mut self.query_machines) else {
            return Ok(self.stop_making_query_machine().into_iter().collect());
        };
        machines.take_over(runner.with_copy(machine));
        self.may_prepare_queries = true;
        let queries = self.making_query_machine.take().map_or_else(Vec::new, |making| making.queries);
        if queries.is_empty() { Ok(Vec::new()) } else { self.query(runner.applied(), queries) }
    }
}

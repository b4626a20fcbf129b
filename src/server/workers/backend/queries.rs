//! Answers a backend's queries: has query machines built, and lends them to other threads. Neither a slow query nor a
//! fatal one delays commands for longer than an image takes.

use std::time::{Duration, Instant};

use crate::machine::{Machine, RunError, Runner};
use crate::protocol::{NodeRefusal, RequestError};
use crate::replica::{Query, QueryAnswer};
use crate::server::memory::Shortage;
use crate::server::workers::backend::build::{BuildFailure, BuildTask, BuiltQueryMachine, MachineSource};
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::query_batch::{BatchTask, Returned};
use crate::server::workers::backend::query_machine::{QueryMachine, cannot_be_built};
use crate::server::workers::backend::query_machines::{Loan, QueryMachines};
use crate::server::workers::backend::samples::sample_of;
use crate::server::workers::common::{Common, Wait};
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::{HostError, RebuildSource};
use crate::server::workers::task::ReadTask;

/// Query machines stop following the log once their *idle time* exceeds both this constant and `Images::interval`. Idle
/// time is the CPU time that the main machine has spent on entries since the last query. A query machine must apply
/// those entries too, and beyond this limit it is cheaper to load an image for the next query.
pub(crate) const MIN_IDLE_TIME: Duration = Duration::from_millis(500);

impl BackendHost {
    /// Answers or enqueues queries for the current state of the main machine.
    pub(crate) fn query(&mut self, common: &mut Common, mut queries: Vec<Query>) -> Result<(), HostError> {
        let Some(machines) = self.query_machines.as_mut().filter(|_| !common.is_live_only()) else {
            return self.query_main_machine(common, queries);
        };

        // A query that does not reach the backend is no reason to create a machine.
        let mut answers = Vec::new();
        if let Some(machine) = common.machine().filter(|_| machines.needs_machine()) {
            queries.retain(|query| {
                let Err(result) = query.for_backend(machine) else { return true };
                answers.push(QueryAnswer { requester: query.requester, index: machine.applied().index, result });
                false
            });
        }
        machines.enqueue(queries);
        common.answered(answers);
        Ok(())
    }

    /// Whether a large state should be copied before queries come. While memory is low, a copy is made only for a query
    /// that waits, and is soon dropped again.
    pub(crate) fn lacks_query_machine(&self, common: &Common) -> bool {
        let is_missing = self.query_machines.as_ref().is_some_and(QueryMachines::needs_machine);
        is_missing && self.is_large(common) && !common.is_live_only() && !common.source.memory.is_low()
    }

    /// Has a query machine built although no query waits for it, if there is room.
    pub(crate) fn prepare_queries(&mut self, common: &mut Common) {
        let is_wanted = self.lacks_query_machine(common);
        let Some(machines) = self.query_machines.as_mut().filter(|_| is_wanted) else { return };
        machines.expect_readers();
        if !machines.is_building() {
            // Without room, the first query meets the shortage again, and reports it.
            let _ = self.build_first_query_machine(common);
        }
    }

    fn query_main_machine(&mut self, common: &mut Common, mut queries: Vec<Query>) -> Result<(), HostError> {
        let Common { runner: Some(runner), source, events, .. } = common else { return Ok(()) };
        let mut answers = Vec::with_capacity(queries.len());
        let mut declined = Vec::new();
        while let Some(query) = queries.get(answers.len()) {
            let (origin, start) = (query.origin, Instant::now());
            match answer(runner, query, source) {
                Ok(answer @ QueryAnswer { result: Err(RequestError::BackendFault { .. }), .. }) => {
                    answers.push(answer);
                    events.push(MachineEvent::QueryCrashed { origin, cost: start.elapsed() });
                    declined.extend(queries.extract_if(answers.len().., |query| query.origin == origin));
                }
                Ok(answer) => answers.push(answer),
                Err(error) => {
                    // With any other error, the client would take the fatal query to the next peer.
                    queries.extend(declined);
                    common.fail_queries(queries, &RequestError::BackendFault { message: error.to_string() });
                    return Err(error);
                }
            }
        }

        if let Some(call) = sample_of(&queries, &answers) {
            self.sample_query(common, &call);
        }
        common.answered(answers);
        common.decline(declined);
        Ok(())
    }

    /// Lends machines for the waiting queries, and has one built if there is none.
    pub(super) fn start_queries(&mut self, common: &mut Common) {
        let at = match (&common.wait, &common.runner) {
            (Some(Wait::Rebuild(at)), _) => *at,
            (None, Some(runner)) if runner.machine().is_some() => {
                let at = runner.at();
                self.provide_query_machine(common);
                at
            }
            _ => return,
        };
        let Some(machines) = &mut self.query_machines else { return };
        let max_lag = self.images.tolerated_lag().unwrap_or(QueryMachine::MAX_PENDING_TIME);
        for Loan { number, machine, batch } in machines.lend(max_lag) {
            let renewed = machine.disturbed_for().and_then(|age| self.images.for_renewal(common, age));
            let image = renewed.or_else(|| self.images.instead_of(common, machine.lag()?));
            let image = image.and_then(|image| Some((image, common.runner.as_ref()?.target().clone())));
            let (source, state) = (common.source.clone(), common.state_mark.clone());
            let task = BatchTask { number, machine, batch, at, image, source, state };
            common.tasks.reads.push(ReadTask::Batch(Box::new(task)));
        }
    }

    fn provide_query_machine(&mut self, common: &mut Common) {
        let Some(machines) = &mut self.query_machines else { return };
        machines.trim_spares(spare_bytes(common));
        let is_unread = !machines.has_waiting() && machines.idle_time() > self.images.interval().max(MIN_IDLE_TIME);
        if is_unread && self.images.are_available() {
            machines.retire();
        }

        // A copy makes way, so that the other clusters can be read too.
        let memory = &common.source.memory;
        let is_quickly_built = self.images.are_available() && common.memory_bytes() < self.large_state_bytes;
        if machines.is_idle() && (memory.is_tight() && is_quickly_built || memory.is_full() && machines.are_unused()) {
            machines.clear();
        }

        if !machines.needs_machine() || !machines.has_waiting() || machines.is_building() {
            return;
        }

        // The copies of other peers may make way. A node that is short of memory gives its peers a job now and then.
        if let Err(shortage) = self.build_first_query_machine(common)
            && let Some(machines) = &mut self.query_machines
            && !machines.may_wait_for_room(Instant::now())
        {
            common.fail_queries(machines.take_waiting(), &no_room(shortage));
        }
    }

    /// Has a query machine built for a peer that has none: over the retired one, or else in new memory if that fits.
    fn build_first_query_machine(&mut self, common: &mut Common) -> Result<(), Shortage> {
        let ordered_at = Instant::now();
        if let Some(retired) = self.query_machines.as_mut().and_then(|machines| machines.retired.take())
            && let Some(MachineSource::Image(image, target)) = self.images.recent(common, 0)
        {
            self.order_query_machine(common, MachineSource::ImageOver(retired, image, target), ordered_at);
            return Ok(());
        }

        common.make_room(&Common::check_room_for_copy)?;
        self.build_query_machine(common, None);
        Ok(())
    }

    /// Asks another thread for a query machine with the current state. `behind` is the result of an earlier attempt.
    fn build_query_machine(&mut self, common: &mut Common, behind: Option<Box<Machine>>) {
        let ordered_at = Instant::now();
        let from = match behind.zip(common.runner.as_ref()) {
            Some((machine, runner)) => Some(MachineSource::Behind(machine, runner.target().clone())),
            None => self.images.source(common),
        };
        if let Some(from) = from {
            self.order_query_machine(common, from, ordered_at);
        }
    }

    fn order_query_machine(&mut self, common: &mut Common, from: MachineSource, ordered_at: Instant) {
        let Some(machines) = &mut self.query_machines else { return };
        let (number, source) = (machines.begin_build(), common.source.clone());
        common.tasks.builds.push(BuildTask::Query { number, from, source, ordered_at });
    }

    /// Takes a query machine back, or notes its death. Builds spares if one of its queries was slow.
    pub(crate) fn end_loan(&mut self, common: &mut Common, returned: Returned) {
        if let Some(call) = &returned.sample {
            self.sample_query(common, call);
        }

        let Some(machines) = &mut self.query_machines else { return };
        let Returned { crashed_by, longest, .. } = returned;
        let was_slow = machines.end_loan(returned);

        // The replica decides when the next query of that client runs.
        if let Some(origin) = crashed_by {
            common.events.push(MachineEvent::QueryCrashed { origin, cost: longest + machines.build_time });
            common.decline(machines.take_waiting_if(&|query| query.origin == origin));
        }

        if was_slow && common.machine().is_some_and(|machine| machine.memory().is_some()) {
            for _ in 0..machines.want_spares(spare_bytes(common)) {
                self.build_query_machine(common, None);
            }
        }
    }

    /// Takes over a machine that another thread has built.
    pub(crate) fn query_machine_built(&mut self, common: &mut Common, built: BuiltQueryMachine) {
        let BuiltQueryMachine { number, result, took } = built;
        let Some(machines) = &mut self.query_machines else { return };
        let Some(stand_in) = machines.end_build(number, took) else { return };
        match result {
            Ok(Some(machine)) if stand_in.exists() => machines.take_over(number, stand_in.built(machine)),
            // It has missed more entries than are kept in memory, but the log has them.
            Ok(Some(machine)) if machine.applied().index >= common.source.snapshot_index() => {
                self.build_query_machine(common, Some(machine));
            }
            // The queries come again, which starts another attempt.
            Ok(_) if machines.needs_machine() => common.decline(machines.take_waiting()),
            Ok(_) => {}
            Err(failure) if machines.needs_machine() => self.cannot_build(common, failure),
            Err(failure) => tracing::debug!(?failure, "cannot build a spare query machine"),
        }
    }

    /// Removes and returns the matching queries that wait for a machine.
    pub(crate) fn take_queries(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        self.query_machines.as_mut().map_or_else(Vec::new, |machines| machines.take_waiting_if(is_wanted))
    }

    pub(crate) fn drop_query_machines(&mut self, common: &mut Common) {
        if let Some(machines) = &mut self.query_machines {
            machines.clear();
            common.decline(machines.take_waiting());
        }
    }

    /// Fails the waiting queries, unless the main machine answers them from now on.
    fn cannot_build(&mut self, common: &mut Common, failure: BuildFailure) {
        let reason = match failure {
            BuildFailure::Found(finding) => {
                self.reproducibility.found(common, finding);
                return self.drop_query_machines(common);
            }
            BuildFailure::NoRoom(shortage) => {
                return common.fail_queries(self.take_queries(&|_| true), &no_room(shortage));
            }
            BuildFailure::Other(reason) => reason,
        };

        let damage = self.check_damage(common);
        let Some(machines) = &mut self.query_machines else { return };
        let was_failing = std::mem::replace(&mut machines.is_failing, true);
        if damage.is_some() {
            // Clients try again, and another snapshot is on its way.
            return common.fail_queries(machines.take_waiting(), &RequestError::Overloaded);
        }

        if !was_failing {
            tracing::error!(peer = %common.source.incarnation, reason, "cannot build the query machine, so queries fail");
        }
        common.fail_queries(machines.take_waiting(), &cannot_be_built(&reason));
    }
}

/// Clients retry after this error, at another peer if their query is not bound to the leader.
fn no_room(shortage: Shortage) -> RequestError {
    RequestError::PeerStopped { reason: NodeRefusal::NoRoomForQueries { shortage: &shortage.to_string() }.encode() }
}

/// The size by which spares are limited. While memory is low, every state is too large for them.
fn spare_bytes(common: &Common) -> u64 {
    if common.source.memory.is_low() { u64::MAX } else { common.memory_bytes() }
}

/// Answers a query with the main machine. If the query kills it, the query fails and the machine is rebuilt.
fn answer(runner: &mut Runner, query: &Query, source: &mut RebuildSource) -> Result<QueryAnswer, HostError> {
    let index = runner.applied();
    runner.machine_mut().into_iter().for_each(|machine| machine.set_disturbed(true));
    let result = match runner.machine().map(|machine| query.for_backend(machine)) {
        None => Err(RequestError::Overloaded),
        Some(Err(result)) => result,
        Some(Ok(request)) => match runner.query(query.client.as_deref(), request, source) {
            Ok(Some(Ok(answer))) => Ok(answer),
            Ok(Some(Err(fault))) => Err(RequestError::BackendFault { message: fault.to_string() }),
            Ok(None) => Err(RequestError::Overloaded),
            Err(RunError::Query(message)) => Err(RequestError::BackendFault { message }),
            Err(error) => return Err(error),
        },
    };
    Ok(QueryAnswer { requester: query.requester, index, result })
}

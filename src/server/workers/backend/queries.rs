//! Answers a backend's queries: creates query machines, and lends them to other threads so that a slow query delays no
//! command.
//!
//! A query machine is created in one of two ways. If queries wait and the state is small, the host copies it on its own
//! thread. Otherwise another thread builds it from the snapshot and the log while the main machine continues: for a
//! large state, and for spares. A leader with a large state builds one before the first query.

use crate::machine::{Machine, RunError, Runner};
use crate::protocol::RequestError;
use crate::raft::SnapshotMeta;
use crate::replica::{Query, QueryAnswer};
use crate::server::workers::backend::build::{BuildFailure, BuildTask, FirstQueryMachine};
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::query_batch::{BatchTask, Returned};
use crate::server::workers::backend::query_machine::{as_query_failure, cannot_be_built};
use crate::server::workers::backend::query_machines::{Loan, QueryMachines};
use crate::server::workers::backend::reproducibility::samples::sample_of;
use crate::server::workers::common::{Common, Wait};
use crate::server::workers::rebuild::{HostError, RebuildSource};
use crate::server::workers::task::ReadTask;
use crate::types::Index;

/// How many entries a new query machine may apply on the host's thread, which delays commands. If it is further behind,
/// it first catches up on another thread.
const MAX_BEHIND: u64 = 64;

/// That limit grows by this factor each time it is exceeded, so that the machine catches up under any load.
const MAX_BEHIND_GROWTH: u64 = 4;

impl BackendHost {
    /// Answers or enqueues queries for the current state of the main machine.
    pub(in crate::server::workers) fn query(
        &mut self,
        common: &mut Common,
        mut queries: Vec<Query>,
    ) -> Result<(), HostError> {
        let Common { runner: Some(runner), source, .. } = common else { return Ok(()) };
        let mut answers = Vec::new();
        match &mut self.query_machines {
            Some(machines) if !self.reproducibility.is_live_only() => {
                // A query that does not reach the backend is no reason to create a machine.
                if let Some(machine) = runner.machine().filter(|_| machines.needs_machine()) {
                    queries.retain(|query| {
                        let Err(result) = query.for_backend(machine) else { return true };
                        answers.push(QueryAnswer { requester: query.requester, index: runner.applied(), result });
                        false
                    });
                }
                machines.enqueue(queries);
            }
            _ => match queries.iter().map(|query| answer(runner, query, source)).collect() {
                Ok(all) => {
                    answers = all;
                    if let Some(call) = sample_of(&queries, &answers) {
                        self.reproducibility.served(&call, runner.applied());
                    }
                }
                Err(error) => {
                    // With any other error, the client would take the fatal query to the next peer.
                    common.fail_queries(queries, &RequestError::BackendFault { message: error.to_string() });
                    return Err(error);
                }
            },
        }
        common.answered(answers);
        Ok(())
    }

    /// Lends machines for the waiting queries, and creates one if there is none. Runs after every job.
    pub(in crate::server::workers) fn start_queries(&mut self, common: &mut Common) -> Result<(), HostError> {
        let is_large = self.is_large(common);
        let Some(machines) = &mut self.query_machines else { return Ok(()) };
        let at = match (&common.wait, &mut common.runner) {
            (Some(Wait::Rebuild(at)), _) => *at,
            (None, Some(runner)) if runner.machine().is_some() => {
                let at = runner.at();
                machines.trim_spares(spare_bytes(common));
                if machines.needs_machine() && machines.has_waiting() {
                    if !machines.is_building()
                        && let Err(shortage) = common.check_room_for_copy()
                    {
                        // This error sends clients to another peer.
                        let reason = format!("it answers no queries for now, for which {shortage}");
                        common.fail_queries(machines.take_waiting(), &RequestError::PeerStopped { reason });
                    } else if !is_large {
                        self.copy_main_machine(common)?;
                    } else if !machines.is_building() {
                        build(machines, common, None, MAX_BEHIND);
                    }
                }
                at
            }
            _ => return Ok(()),
        };
        for Loan { number, machine, batch } in self.query_machines.iter_mut().flat_map(QueryMachines::lend) {
            let (source, state) = (common.source.clone(), common.state_mark.clone());
            common.tasks.reads.push(ReadTask::Batch(Box::new(BatchTask { number, machine, batch, at, source, state })));
        }
        Ok(())
    }

    /// Takes a query machine back, or notes its death. Builds spares if one of its queries was slow.
    pub(in crate::server::workers) fn end_loan(&mut self, common: &mut Common, returned: Returned) {
        if let (Some(call), Some(runner)) = (&returned.sample, &common.runner) {
            self.reproducibility.served(call, runner.applied());
        }

        let Some(machines) = &mut self.query_machines else { return };
        if machines.end_loan(returned) && common.machine().is_some_and(|machine| machine.memory().is_some()) {
            for _ in 0..machines.want_spares(spare_bytes(common)) {
                build(machines, common, None, MAX_BEHIND);
            }
        }
    }

    /// Starts to build the query machine of a large state before a query needs it, unless the last attempt failed.
    pub(super) fn prepare_query_machine(&mut self, common: &mut Common) {
        let Some(machines) = &mut self.query_machines else { return };
        if machines.needs_machine() && !machines.is_building() && !machines.is_failing && !common.source.memory.is_low()
        {
            build(machines, common, None, MAX_BEHIND);
        }
    }

    pub(in crate::server::workers) fn first_query_machine(
        &self,
        source: &RebuildSource,
        snapshot: &SnapshotMeta,
    ) -> Option<FirstQueryMachine> {
        self.query_machines.as_ref()?;
        FirstQueryMachine::of_large_snapshot(source, snapshot, self.large_state_bytes)
    }

    pub(in crate::server::workers) fn expect_first_query_machine(&mut self) {
        if let Some(machines) = &mut self.query_machines {
            machines.builds.insert(FirstQueryMachine::NUMBER, MAX_BEHIND);
        }
    }

    /// Takes over a machine that another thread has built, once it has caught up with the main machine.
    pub(in crate::server::workers) fn query_machine_built(
        &mut self,
        common: &mut Common,
        number: u64,
        result: Result<Option<Box<Machine>>, BuildFailure>,
    ) {
        let (Some(machines), Some(runner)) = (&mut self.query_machines, &common.runner) else { return };
        let Some(max_behind) = machines.builds.remove(&number) else { return };
        let caught_up = match result {
            // The rulings on the entries that it lacks went with that snapshot.
            Ok(Some(machine)) if machine.applied().index < common.source.snapshot_index() => None,
            Ok(Some(machine)) if runner.applied().0.saturating_sub(machine.applied().index.0) > max_behind => {
                return build(machines, common, Some(machine), max_behind * MAX_BEHIND_GROWTH);
            }
            Ok(Some(machine)) => runner.target().advance(*machine, &mut common.source).ok().flatten(),
            Ok(None) => None,
            Err(failure) if machines.needs_machine() => return self.cannot_build(common, failure),
            Err(failure) => return tracing::debug!(?failure, "cannot build a spare query machine"),
        };
        match caught_up {
            Some(machine) => machines.take_over(runner.with_copy(machine)),
            // The queries come again, which starts another attempt.
            None if machines.needs_machine() => common.decline(machines.take_waiting()),
            None => {}
        }
    }

    /// Removes and returns the matching queries that wait for a machine.
    pub(in crate::server::workers) fn take_queries(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        self.query_machines.as_mut().map_or_else(Vec::new, |machines| machines.take_waiting_if(is_wanted))
    }

    pub(in crate::server::workers) fn drop_query_machines(&mut self, common: &mut Common) {
        if let Some(machines) = &mut self.query_machines {
            machines.clear();
            common.decline(machines.take_waiting());
        }
    }

    /// The main machine is about to return to entry `to`.
    pub(in crate::server::workers) fn rewound(&mut self, common: &mut Common, to: Index) {
        if let Some(machines) = &mut self.query_machines {
            machines.rewound(to);
            common.decline(machines.take_waiting());
        }
    }

    /// Creates a query machine on this thread, or fails the waiting queries.
    fn copy_main_machine(&mut self, common: &mut Common) -> Result<(), HostError> {
        let (Some(machines), Some(runner)) = (&mut self.query_machines, &mut common.runner) else { return Ok(()) };
        let copy = match self.capturer.copy(runner, &mut common.source)? {
            Some(copy) => Ok(copy),
            None => as_query_failure(Runner::replayed(runner.target().clone(), &mut common.source))?,
        };
        match copy {
            Ok(copy) if copy.machine().is_some() => machines.take_over(copy),
            // A snapshot has replaced the log, and will be restored soon.
            Ok(_) => common.fail_queries(machines.take_waiting(), &RequestError::Overloaded),
            Err(error) => self.cannot_build(common, BuildFailure::of(&error, &common.source)),
        }
        Ok(())
    }

    /// Fails the waiting queries, unless the main machine answers them from now on.
    fn cannot_build(&mut self, common: &mut Common, failure: BuildFailure) {
        let reason = match failure {
            BuildFailure::Found(finding) => {
                self.reproducibility.found(common, finding);
                return self.drop_query_machines(common);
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

/// Asks another thread for a query machine with the current state. `machine` is the result of an earlier attempt.
fn build(machines: &mut QueryMachines, common: &mut Common, machine: Option<Box<Machine>>, max_behind: u64) {
    let Some(runner) = &common.runner else { return };
    let (number, target) = (machines.next_number(), runner.target().clone());
    machines.builds.insert(number, max_behind);
    common.tasks.builds.push(BuildTask::Query { number, machine, target, source: common.source.clone() });
}

/// The size by which spares are limited. While memory is low, every state is too large for them.
fn spare_bytes(common: &Common) -> u64 {
    if common.source.memory.is_low() { u64::MAX } else { common.memory_bytes() }
}

/// Answers a query with the main machine. If the query kills it, the query fails and the machine is rebuilt.
fn answer(runner: &mut Runner, query: &Query, source: &mut RebuildSource) -> Result<QueryAnswer, HostError> {
    let index = runner.applied();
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

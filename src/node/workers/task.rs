//! Queries that any thread of the pool answers from a view of a machine, beside the machine's jobs and beside each
//! other. A backend has no views, and its query machine stands in for one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::machine::{BackendAnswer, MachineView, ViewAnswer};
use crate::node::workers::backend::query_batch::BatchTask;
use crate::node::workers::job::{MachineEvent, MachineJob};
use crate::node::workers::service::live_queries::{LiveJob, LiveRun};
use crate::protocol::RequestError;
use crate::replica::{Query, QueryAnswer};
use crate::store::Checkpoint;

/// A query to be answered from a view.
pub(super) enum ViewTask {
    /// For a client who waits.
    Query(QueryTask),
    /// For those who want to know of changes.
    Live(LiveRun),
    /// For the clients of a backend.
    Batch(Box<BatchTask>),
}

/// What follows from a [`ViewTask`].
pub(super) struct ViewResult {
    /// To be reported.
    pub(super) event: Option<MachineEvent>,
    /// To be done by the host of the machine.
    pub(super) job: Option<MachineJob>,
}

/// A query of a client.
pub(super) struct QueryTask {
    pub(super) query: Query,
    pub(super) view: MachineView,
    pub(super) state: StateMark,
    /// The database that the view reads, if there is one.
    pub(super) checkpoint: Option<Arc<Checkpoint>>,
}

/// Tells whether the state of a machine was replaced since its view was made. It may have been wrong.
#[derive(Clone, Default)]
pub(super) struct StateMark(Arc<AtomicBool>);

impl StateMark {
    /// The state is about to be replaced. The next one has another mark.
    pub(super) fn replace(&mut self) {
        self.0.store(true, Ordering::Release);
        *self = Self::default();
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

impl ViewTask {
    /// Answers the query.
    pub(super) fn run(self) -> ViewResult {
        match self {
            Self::Query(task) => ViewResult { event: Some(task.run()), job: None },
            Self::Live(run) => ViewResult { event: None, job: Some(MachineJob::Live(LiveJob::Evaluated(run.run()))) },
            Self::Batch(task) => task.run(),
        }
    }
}

impl QueryTask {
    fn run(self) -> MachineEvent {
        let Self { query, view, state, checkpoint } = self;
        let to_answer = |ViewAnswer { reply, reads }| BackendAnswer { reply, watched: reads.into_trigger_keys() };
        let result = match query.answer_from(&view) {
            // The client asks another peer.
            _ if checkpoint.is_some_and(|checkpoint| checkpoint.damage().is_some()) => Err(RequestError::Quarantined),
            Ok(answer) if query.needs_present_time(&answer) => return MachineEvent::Outdated(query),
            result => result.map(to_answer),
        };
        // The replica asks again. To restore the next state takes longer than to report this, so no old answer can come
        // after the report of the new state.
        if state.is_replaced() {
            return MachineEvent::Declined(vec![query]);
        }
        let index = view.applied().index;
        MachineEvent::Answered(vec![QueryAnswer { requester: query.requester, index, result }])
    }
}

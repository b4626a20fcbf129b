//! Queries of a backend that one query machine answers, or two side by side.
//!
//! Each machine takes the next query that is left, and the first that finds none reports all answers so far. So of two machines,
//! one may be in a long query without delaying any other.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::node::workers::backend::query_machine::QueryMachine;
use crate::node::workers::cpu_time::cpu_time;
use crate::node::workers::job::{MachineEvent, MachineJob, ReadResult, StateMark};
use crate::node::workers::rebuild::RebuildSource;
use crate::replica::{Query, QueryAnswer, SessionStreamId};
use crate::types::{HashChain, Index};

/// Queries for one state. Clones share them.
#[derive(Clone)]
pub(in crate::node::workers) struct QueryBatch(Arc<Mutex<Progress>>);

#[derive(Default)]
struct Progress {
    left: VecDeque<Query>,
    /// Not reported yet.
    answered: Vec<(Query, QueryAnswer)>,
}

/// A machine with the batch that it works on.
pub(in crate::node::workers) struct BatchTask {
    /// The number by which its owner knows the machine.
    pub(in crate::node::workers) number: u64,
    pub(in crate::node::workers) machine: QueryMachine,
    pub(in crate::node::workers) batch: QueryBatch,
    /// The state that it must reach first.
    pub(in crate::node::workers) at: (Index, HashChain),
    pub(in crate::node::workers) source: RebuildSource,
    pub(in crate::node::workers) state: StateMark,
}

/// What comes back from a [`BatchTask`].
pub(in crate::node) struct Returned {
    pub(in crate::node::workers) number: u64,
    pub(in crate::node::workers) machine: QueryMachine,
    /// The queries that were left when the machine died.
    pub(in crate::node::workers) unanswered: VecDeque<Query>,
    /// The stream of each query of a session that the task has reported or left unanswered.
    pub(in crate::node::workers) streams: Vec<SessionStreamId>,
    /// One of its queries has taken at least this much processor time.
    pub(in crate::node::workers) longest: Duration,
}

impl QueryBatch {
    pub(in crate::node::workers) fn new(queries: VecDeque<Query>) -> Self {
        let answered = Vec::with_capacity(queries.len());
        Self(Arc::new(Mutex::new(Progress { left: queries, answered })))
    }

    pub(in crate::node::workers) fn is_empty(&self) -> bool {
        self.lock().left.is_empty()
    }

    /// Has a machine answer queries until none is left or it dies. Returns the processor time of the longest, at least.
    fn answer_with(&self, machine: &mut QueryMachine) -> Duration {
        let (begun, cpu_before) = (Instant::now(), cpu_time());
        let (mut last, mut longest) = (begun, Duration::ZERO);
        let mut next = machine.is_made().then(|| self.lock().left.pop_front()).flatten();
        while let Some(query) = next {
            let answer = machine.answer(&query);
            let now = Instant::now();
            longest = longest.max(now - std::mem::replace(&mut last, now));
            let mut progress = self.lock();
            progress.answered.push((query, answer));
            next = progress.left.pop_front_if(|_| machine.is_made());
        }
        // By the clock, a query is also long if its thread had to wait. The processor time of each would cost a system call.
        cpu_time().saturating_sub(cpu_before).saturating_sub(last - begun - longest)
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        // Each change is a single step.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BatchTask {
    pub(in crate::node::workers) fn run(self) -> ReadResult {
        let Self { number, mut machine, batch, at, mut source, state } = self;
        machine.reach(at, &mut source);
        let longest = batch.answer_with(&mut machine);
        let Progress { left: unanswered, answered } = std::mem::take(&mut *batch.lock());
        let (queries, answers): (Vec<_>, Vec<_>) = answered.into_iter().unzip();
        let streams = queries.iter().chain(&unanswered).filter_map(Query::stream).collect();
        // As for a query from a view.
        let event = (!answers.is_empty()).then(|| {
            if state.is_replaced() { MachineEvent::Declined(queries) } else { MachineEvent::Answered(answers) }
        });
        let returned = Returned { number, machine, unanswered, streams, longest };
        ReadResult { event, job: Some(MachineJob::Returned(Box::new(returned))) }
    }
}

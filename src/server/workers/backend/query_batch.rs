//! A batch of a backend's queries, answered by one query machine or by two in parallel.
//!
//! Each machine takes the next remaining query, and the first to find none reports all answers so far. With two
//! machines, one slow query therefore delays no other.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::machine::{Image, ReplayTarget, Sample};
use crate::replica::{Origin, Query, QueryAnswer, SessionStreamId};
use crate::server::workers::backend::cpu_stopwatch::CpuStopwatch;
use crate::server::workers::backend::query_machine::QueryMachine;
use crate::server::workers::backend::samples::sample_of;
use crate::server::workers::job::{MachineEvent, MachineJob, ReadResult, StateMark};
use crate::server::workers::rebuild::RebuildSource;
use crate::types::{HashChain, Index};

/// A machine begins no further query of its batch after this time. The others return to the queue, where clients take turns
/// and late queries are dropped. Unit tests must not depend on their speed.
pub(super) const TIME_SLICE: Duration = if cfg!(test) { Duration::MAX } else { Duration::from_millis(50) };

/// Queries for one state. Clones share the queue.
#[derive(Clone)]
pub(in crate::server::workers) struct QueryBatch(Arc<Mutex<Progress>>);

#[derive(Default)]
struct Progress {
    left: VecDeque<Query>,
    /// The queries whose answers have not been reported yet, and those answers.
    answered: Vec<Query>,
    answers: Vec<QueryAnswer>,
}

/// A machine with the batch that it works on.
pub(in crate::server::workers) struct BatchTask {
    /// Identifies the machine to its host.
    pub(in crate::server::workers) number: u64,
    pub(in crate::server::workers) machine: QueryMachine,
    pub(in crate::server::workers) batch: QueryBatch,
    /// The state that the machine must reach before it answers.
    pub(in crate::server::workers) at: (Index, HashChain),
    /// Set if the machine must reach that state from an image of the main machine, and the log after it.
    pub(in crate::server::workers) image: Option<(Arc<Image>, ReplayTarget)>,
    pub(in crate::server::workers) source: RebuildSource,
    pub(in crate::server::workers) state: StateMark,
}

/// The result of a [`BatchTask`].
pub(crate) struct Returned {
    pub(in crate::server::workers) number: u64,
    pub(in crate::server::workers) machine: QueryMachine,
    /// The queries that were left when the machine died, or its time slice ended.
    pub(in crate::server::workers) unanswered: VecDeque<Query>,
    /// The stream of each session query that the task has reported or left unanswered.
    pub(in crate::server::workers) streams: Vec<SessionStreamId>,
    /// A lower bound on the CPU time of the slowest query, within the error of a [`CpuStopwatch`].
    pub(in crate::server::workers) longest: Duration,
    /// The mean wall time of the answered queries, if there are any.
    pub(in crate::server::workers) mean: Option<Duration>,
    pub(in crate::server::workers) sample: Option<Sample>,
    /// The origin of the query that has killed the machine.
    pub(in crate::server::workers) crashed_by: Option<Origin>,
}

impl QueryBatch {
    pub(in crate::server::workers) fn new(queries: VecDeque<Query>) -> Self {
        let answered = Vec::with_capacity(queries.len());
        let answers = Vec::with_capacity(queries.len());
        Self(Arc::new(Mutex::new(Progress { left: queries, answered, answers })))
    }

    /// Answers queries until none is left, the time slice ends or the machine dies. Returns a lower bound on the CPU time
    /// of the slowest, and the origin of a fatal one.
    fn answer_with(&self, machine: &mut QueryMachine) -> (Duration, Option<Origin>) {
        let begun = Instant::now();
        let stopwatch = CpuStopwatch::start(begun);
        let (mut last, mut longest) = (begun, Duration::ZERO);
        let mut crashed_by = None;
        let mut next = machine.exists().then(|| self.lock().left.pop_front()).flatten();
        while let Some(query) = next {
            let answer = machine.answer(&query);
            crashed_by = (!machine.exists()).then_some(query.origin);
            let now = Instant::now();
            longest = longest.max(now - std::mem::replace(&mut last, now));
            let mut progress = self.lock();
            progress.answered.push(query);
            progress.answers.push(answer);
            next = progress.left.pop_front_if(|_| machine.exists() && now - begun < TIME_SLICE);
        }
        // Wall time includes preemption, and reading the CPU time for each query would cost a system call.
        (stopwatch.stop(last).saturating_sub(last - begun - longest), crashed_by)
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        // No change can panic halfway.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BatchTask {
    pub(in crate::server::workers) fn run(self) -> ReadResult {
        let Self { number, mut machine, batch, at, image, mut source, state } = self;
        if let Some((image, target)) = image {
            machine.skip_to(image, target, &mut source);
        }
        machine.catch_up(at, &mut source);
        let begun = Instant::now();
        let (longest, crashed_by) = batch.answer_with(&mut machine);
        let Progress { left: unanswered, answered: queries, answers } = std::mem::take(&mut *batch.lock());
        let mean = begun.elapsed().checked_div(answers.len() as u32);
        let sample = sample_of(&queries, &answers);
        let streams = queries.iter().chain(&unanswered).filter_map(Query::stream).collect();
        // Answers from a replaced state might be wrong, so the replica issues those queries again.
        let event = (!answers.is_empty()).then(|| {
            if state.is_replaced() { MachineEvent::Declined(queries) } else { MachineEvent::Answered(answers) }
        });
        let returned = Returned { number, machine, unanswered, streams, longest, mean, sample, crashed_by };
        ReadResult { event, job: Some(MachineJob::Returned(Box::new(returned))) }
    }
}

//! The jobs that wait for a peer's host.

use std::collections::VecDeque;

use crate::replica::{Job, Query};
use crate::server::workers::job::MachineJob;

/// Jobs in the order of their arrival, except for query machines that return. Behind entries, such a machine would keep
/// queries waiting, and fall behind again.
#[derive(Default)]
pub(super) struct JobQueue {
    /// The replica limits its outstanding jobs, which bounds the length.
    jobs: VecDeque<MachineJob>,
    /// Whether a machine has overtaken the next job that is not about queries. That happens only once, so that a backlog
    /// of queries cannot starve commands.
    is_overtaken: bool,
}

impl JobQueue {
    pub(super) fn push(&mut self, job: MachineJob) {
        if self.is_overtaken || !matches!(job, MachineJob::Returned(_)) {
            return self.jobs.push_back(job);
        }

        // The queries before it only join those that wait, and the machine can then take them along.
        let at = self.jobs.iter().take_while(|job| is_about_queries(job)).count();
        self.is_overtaken = at < self.jobs.len();
        self.jobs.insert(at, job);
    }

    pub(super) fn pop(&mut self) -> Option<MachineJob> {
        let job = self.jobs.pop_front()?;
        self.is_overtaken &= is_about_queries(&job);
        Some(job)
    }

    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Moves the matching queries out of their jobs.
    pub(super) fn take_queries(&mut self, is_wanted: &dyn Fn(&Query) -> bool, taken: &mut Vec<Query>) {
        for job in &mut self.jobs {
            if let MachineJob::Replica(Job::Query(_, waiting)) = job {
                taken.extend(waiting.extract_if(.., |query| is_wanted(query)));
            }
        }
    }
}

fn is_about_queries(job: &MachineJob) -> bool {
    matches!(job, MachineJob::Replica(Job::Query(..)) | MachineJob::Returned(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::workers::backend::query_batch::Returned;
    use crate::server::workers::backend::query_machine::QueryMachine;
    use crate::types::Index;

    fn returned() -> MachineJob {
        MachineJob::Returned(Box::new(Returned {
            number: 1,
            machine: QueryMachine::default(),
            unanswered: VecDeque::new(),
            streams: Vec::new(),
            longest: std::time::Duration::ZERO,
            mean: None,
            sample: None,
            crashed_by: None,
        }))
    }

    #[test]
    fn a_returning_query_machine_overtakes_each_job_once() {
        let mut queue = JobQueue::default();
        let queries = MachineJob::Replica(Job::Query(Index::ZERO, Vec::new()));
        [queries, MachineJob::Unload, MachineJob::Shrink, returned()].into_iter().for_each(|job| queue.push(job));
        assert!(matches!(queue.pop(), Some(MachineJob::Replica(Job::Query(..)))));
        assert!(matches!(queue.pop(), Some(MachineJob::Returned(_))));

        queue.push(returned());
        assert!(matches!(queue.pop(), Some(MachineJob::Unload)));

        queue.push(returned());
        let rest = Vec::from(queue.jobs);
        assert!(matches!(rest[..], [MachineJob::Returned(_), MachineJob::Shrink, MachineJob::Returned(_)]));
    }
}

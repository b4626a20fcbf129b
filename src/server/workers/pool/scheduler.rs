//! Decides which peer's work the pool runs next.
//!
//! Peers take turns, one job or one read task each. Read tasks can be slow, and could occupy every thread. Some threads
//! are therefore reserved for jobs, and one peer's read tasks always leave a thread for those of other peers.

use std::collections::VecDeque;
use std::time::Instant;

use crate::replica::{FairQueue, Query};
use crate::server::workers::pool::round_robin::RoundRobin;
use crate::server::workers::service::query::QueryTask;
use crate::server::workers::task::ReadTask;
use crate::types::Incarnation;

/// The number of threads that read tasks cannot occupy.
const RESERVED_THREADS: usize = 2;

/// A peer that waits for a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server::workers) enum Turn {
    /// The peer's next job.
    Job(Incarnation),
    /// The peer's next read task.
    Read(Incarnation),
}

/// The peers that wait for a thread, in the order in which they get one.
pub(in crate::server::workers) struct Turns {
    waiting: VecDeque<Turn>,
    /// Maximum number of read tasks that run at a time.
    max_reads: usize,
}

impl Turns {
    pub(in crate::server::workers) fn new(threads: usize) -> Self {
        Self { waiting: VecDeque::new(), max_reads: threads.saturating_sub(RESERVED_THREADS).max(1) }
    }

    pub(in crate::server::workers) fn push(&mut self, turn: Turn) {
        self.waiting.push_back(turn);
    }

    pub(in crate::server::workers) fn remove(&mut self, turn: Turn) {
        self.waiting.retain(|other| *other != turn);
    }

    /// Whether any waiting peer can run now. `reads` holds the peer of each running read task.
    pub(in crate::server::workers) fn has_next(&self, reads: &[Incarnation]) -> bool {
        self.waiting.iter().any(|turn| self.may_run(*turn, reads))
    }

    /// Removes and returns the first turn that can run now.
    pub(in crate::server::workers) fn next(&mut self, reads: &[Incarnation]) -> Option<Turn> {
        let at = self.waiting.iter().position(|turn| self.may_run(*turn, reads))?;
        self.waiting.remove(at)
    }

    fn may_run(&self, turn: Turn, reads: &[Incarnation]) -> bool {
        let Turn::Read(peer) = turn else { return true };
        let of_peer = reads.iter().filter(|other| **other == peer).count();
        reads.len() < self.max_reads && of_peer < (self.max_reads - 1).max(1)
    }
}

/// A peer's pending read tasks. The limits on outstanding queries and on live queries bound their number.
#[derive(Default)]
pub(in crate::server::workers) struct ReadTasks {
    /// The batches of a backend, whose queries have already taken turns.
    batches: VecDeque<ReadTask>,
    queries: FairQueue<ReadTask>,
    /// Clients take turns, because one of them can have hundreds of slow live queries.
    live: RoundRobin<Option<String>, ReadTask>,
    /// The queues alternate, because one change can affect thousands of live queries, and other queries should not wait
    /// for all of them.
    is_live_next: bool,
}

impl ReadTasks {
    pub(in crate::server::workers) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.queries.is_empty() && self.live.is_empty()
    }

    pub(in crate::server::workers) fn push(&mut self, task: ReadTask) {
        match &task {
            ReadTask::Query(QueryTask { query, .. }) => self.queries.push(query.origin, 1, task),
            ReadTask::Batch(_) => self.batches.push_back(task),
            ReadTask::Live(run) => self.live.push(run.owner.clone(), task),
        }
    }

    /// Removes and returns the matching queries of a service.
    pub(in crate::server::workers) fn take_if(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<QueryTask> {
        let matches = |task: &ReadTask| matches!(task, ReadTask::Query(task) if is_wanted(&task.query));
        let as_query = |task| if let ReadTask::Query(task) = task { Some(task) } else { None };
        self.queries.extract(matches).into_iter().filter_map(as_query).collect()
    }

    pub(in crate::server::workers) fn pop(&mut self, now: Instant) -> Option<ReadTask> {
        if let Some(batch) = self.batches.pop_front() {
            return Some(batch);
        }

        let is_live = self.is_live_next;
        self.is_live_next = !is_live;
        if is_live {
            self.live.pop(now).or_else(|| self.queries.pop(1))
        } else {
            self.queries.pop(1).or_else(|| self.live.pop(now))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Incarnation = Incarnation(1);
    const B: Incarnation = Incarnation(2);
    const C: Incarnation = Incarnation(3);

    #[test]
    fn read_tasks_leave_threads_to_others() {
        let mut turns = Turns::new(6);
        [Turn::Read(A), Turn::Read(B), Turn::Job(C)].into_iter().for_each(|turn| turns.push(turn));
        assert_eq!(turns.next(&[A, A, A]), Some(Turn::Read(B)), "one peer cannot have all threads for queries");
        assert_eq!(turns.next(&[A, A, B, B]), Some(Turn::Job(C)), "some threads are for jobs");
        assert!(!turns.has_next(&[A, A, B, B]) && turns.next(&[A, A, B, B]).is_none());
        assert!(turns.has_next(&[A, A, B]));
        assert_eq!(turns.next(&[A, A, B]), Some(Turn::Read(A)));
    }

    #[test]
    fn peers_take_turns() {
        let mut turns = Turns::new(6);
        let order = [Turn::Job(A), Turn::Read(A), Turn::Job(B)];
        order.into_iter().for_each(|turn| turns.push(turn));
        let taken: Vec<_> = std::iter::from_fn(|| turns.next(&[])).collect();
        assert_eq!(taken, order);
    }
}

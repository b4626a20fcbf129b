//! The queries that wait for a query machine. Their clients take turns, unless all will be answered soon anyway.

use std::collections::VecDeque;

use crate::replica::{FairQueue, Query};

#[derive(Default)]
pub(super) struct WaitingQueries {
    queue: FairQueue<Query>,
    /// Later queries, which have not had to take turns. That would cost a twentieth of a cheap read.
    new: VecDeque<Query>,
}

impl WaitingQueries {
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn add(&mut self, queries: Vec<Query>) {
        self.new.extend(queries);
    }

    /// Makes the clients take turns if more than this many queries wait.
    pub(super) fn take_turns_beyond(&mut self, count: usize) {
        if self.len() > count {
            std::mem::take(&mut self.new).into_iter().for_each(|query| self.queue.push(query.origin, 1, query));
        }
    }

    /// Returns queries that were not answered, ahead of the others of their clients.
    pub(super) fn put_back(&mut self, queries: Vec<Query>) {
        queries.into_iter().rev().for_each(|query| self.queue.put_back(query.origin, query));
    }

    /// Removes and returns the matching queries.
    pub(super) fn extract(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        self.take_turns_beyond(0);
        self.queue.extract(is_wanted)
    }

    /// Removes up to `limit` queries that are not blocked.
    pub(super) fn take(&mut self, limit: usize, is_blocked: impl Fn(&Query) -> bool) -> VecDeque<Query> {
        if self.queue.is_empty() && !self.new.iter().take(limit).any(&is_blocked) {
            return self.new.drain(..limit.min(self.len())).collect();
        }

        let mut batch = VecDeque::with_capacity(limit.min(self.len()));
        let mut blocked = Vec::new();
        while batch.len() < limit
            && let Some(query) = self.queue.pop(1).or_else(|| self.new.pop_front())
        {
            if is_blocked(&query) {
                blocked.push(query);
            } else {
                batch.push_back(query);
            }
        }
        self.put_back(blocked);
        batch
    }

    fn len(&self) -> usize {
        self.queue.len() + self.new.len()
    }
}

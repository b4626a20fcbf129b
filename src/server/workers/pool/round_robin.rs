//! A queue of tasks whose owners take turns, so that one with many slow tasks delays the others by only a few of them.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// How long an owner can start tasks in one turn. With one task in a turn, each of many quick tasks would wait for a
/// slow one.
const TIME_SLICE: Duration = Duration::from_millis(10);

pub(super) struct RoundRobin<Owner, T> {
    /// None of these queues is empty.
    queues: BTreeMap<Owner, VecDeque<T>>,
    /// The owners that have items, in the order of their turns.
    turns: VecDeque<Owner>,
    /// When the first owner started the first task of its turn.
    turn_began: Option<Instant>,
}

impl<Owner, T> Default for RoundRobin<Owner, T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), turns: VecDeque::new(), turn_began: None }
    }
}

impl<Owner: Clone + Ord, T> RoundRobin<Owner, T> {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(super) fn push(&mut self, owner: Owner, item: T) {
        let queue = self.queues.entry(owner).or_insert_with_key(|owner| {
            self.turns.push_back(owner.clone());
            VecDeque::with_capacity(1)
        });
        queue.push_back(item);
    }

    pub(super) fn pop(&mut self, now: Instant) -> Option<T> {
        if self.turn_began.take_if(|began| now.saturating_duration_since(*began) >= TIME_SLICE).is_some() {
            self.turns.rotate_left(1);
        }
        let owner = self.turns.front()?;
        let queue = self.queues.get_mut(owner)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(owner);
            self.turns.pop_front();
            self.turn_began = None;
        } else {
            self.turn_began.get_or_insert(now);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_take_turns_by_time_and_each_keeps_its_order() {
        let (mut queue, mut now) = (RoundRobin::default(), Instant::now());
        // Each task is its duration in milliseconds.
        [100, 101, 102].into_iter().for_each(|task| queue.push("slow", task));
        [1, 2, 7, 3, 4].into_iter().for_each(|task| queue.push("quick", task));
        let run = || queue.pop(now).inspect(|ms| now += Duration::from_millis(*ms));
        assert_eq!(std::iter::from_fn(run).collect::<Vec<_>>(), [100, 1, 2, 7, 101, 3, 4, 102]);
        assert!(queue.is_empty() && queue.queues.is_empty());
    }
}

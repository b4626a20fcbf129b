//! A queue in which owners take turns, so that one with many items delays the others by only one of them.

use std::collections::{BTreeMap, VecDeque};

pub(super) struct RoundRobin<Owner, T> {
    /// None of these queues is empty.
    queues: BTreeMap<Owner, VecDeque<T>>,
    /// The owners that have items, in the order of their turns.
    turns: VecDeque<Owner>,
}

impl<Owner, T> Default for RoundRobin<Owner, T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), turns: VecDeque::new() }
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

    pub(super) fn pop(&mut self) -> Option<T> {
        let owner = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&owner)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&owner);
        } else {
            self.turns.push_back(owner);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_take_turns_and_each_keeps_its_order() {
        let mut queue = RoundRobin::default();
        [("busy", 1), ("busy", 2), ("busy", 3), ("quiet", 4)]
            .into_iter()
            .for_each(|(owner, item)| queue.push(owner, item));
        assert_eq!([queue.pop(), queue.pop()], [Some(1), Some(4)]);
        queue.push("quiet", 5);
        assert_eq!(std::iter::from_fn(|| queue.pop()).collect::<Vec<_>>(), [2, 5, 3]);
        assert!(queue.is_empty() && queue.queues.is_empty());
    }
}

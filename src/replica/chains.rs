//! The hash chains of recent entries, which replicas compare.

use std::collections::VecDeque;

use crate::types::{HashChain, Index};

/// The hash chain at each of the most recent entries, and at every 64th earlier entry (the *marks*). Two replicas are
/// rarely at the same entry; this history lets them find one at which both know the chain.
#[derive(Default)]
pub(super) struct Chains {
    recent: VecDeque<(Index, HashChain)>,
    marks: VecDeque<(Index, HashChain)>,
    /// The end of a service's replay, where the records of other replicas can be: see `replay_check`.
    replayed: VecDeque<(Index, HashChain)>,
}

impl Chains {
    const MAX_RECENT: usize = 64;
    /// Entries whose index is a multiple of this are marks.
    const MARK_EVERY: u64 = 64;
    const MAX_MARKS: usize = 256;
    /// About a second of entries at the highest rate, since a record is that old. They take 2 MiB.
    const MAX_REPLAYED: usize = 1 << 16;

    /// Forgets all chains because the machine will be restored from a snapshot.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(super) fn push(&mut self, index: Index, chain: HashChain) {
        push_bounded(&mut self.recent, Self::MAX_RECENT, (index, chain));
        if index.0.is_multiple_of(Self::MARK_EVERY) {
            push_bounded(&mut self.marks, Self::MAX_MARKS, (index, chain));
        }
    }

    /// Keeps a chain however many entries follow the replay.
    pub(super) fn keep_replayed(&mut self, index: Index, chain: HashChain) {
        push_bounded(&mut self.replayed, Self::MAX_REPLAYED, (index, chain));
    }

    pub(super) fn last(&self) -> Option<(Index, HashChain)> {
        self.recent.back().copied()
    }

    pub(super) fn last_mark(&self) -> Option<(Index, HashChain)> {
        self.marks.back().copied()
    }

    /// The chain at an entry, if it is still known.
    pub(super) fn at(&self, index: Index) -> Option<HashChain> {
        // No list has gaps, so the position follows from the first index. A search would touch much more memory.
        let find = |chains: &VecDeque<(Index, HashChain)>, step: u64| {
            let (first, _) = chains.front()?;
            let place = index.0.checked_sub(first.0)? / step;
            let (at, chain) = chains.get(usize::try_from(place).ok()?)?;
            (*at == index).then_some(*chain)
        };
        find(&self.recent, 1).or_else(|| find(&self.marks, Self::MARK_EVERY)).or_else(|| find(&self.replayed, 1))
    }
}

fn push_bounded(chains: &mut VecDeque<(Index, HashChain)>, max_len: usize, chain: (Index, HashChain)) {
    if chains.len() == max_len {
        chains.pop_front();
    }
    chains.push_back(chain);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(index: u64) -> HashChain {
        HashChain(index.into())
    }

    #[test]
    fn the_last_chains_and_earlier_marks_are_known() {
        let mut chains = Chains::default();
        assert_eq!((chains.last(), chains.at(Index(1))), (None, None));
        let last = 2 * Chains::MARK_EVERY * Chains::MAX_MARKS as u64 + 1;
        (1..=last).for_each(|index| chains.push(Index(index), chain(index)));
        assert_eq!(chains.last(), Some((Index(last), chain(last))));
        assert_eq!(chains.last_mark(), Some((Index(last - 1), chain(last - 1))));
        let known = (1..=last).filter(|index| chains.at(Index(*index)) == Some(chain(*index)));
        assert_eq!(known.count(), Chains::MAX_RECENT + Chains::MAX_MARKS - 1, "the last mark is recent as well");
    }
}

//! Measures how long a quorum of followers takes to store an entry. `slow_disks` compares the leader's disk with that.

use crate::types::Index;

/// Times one new entry after another.
#[derive(Clone, Debug, Default)]
pub(super) struct QuorumLatency {
    /// The leader's last entry at the previous tick.
    last: Index,
    /// The entry that is being timed.
    timed: Option<Index>,
    running_ticks: u32,
    /// How long the previous one took.
    finished_ticks: u32,
}

impl QuorumLatency {
    /// The latest result, or the age of the timed entry if that is greater.
    pub(super) fn ticks(&self) -> u32 {
        self.finished_ticks.max(self.running_ticks)
    }

    /// Counts a tick, at which the followers have `stored` the log up to an entry, and the leader's ends at `last`.
    pub(super) fn tick(&mut self, stored: Index, last: Index) {
        // An older entry has been on its way for an unknown time.
        if std::mem::replace(&mut self.last, last) < last {
            self.timed.get_or_insert(last);
        }

        match self.timed {
            Some(timed) if timed <= stored => {
                self.timed = None;
                self.finished_ticks = std::mem::take(&mut self.running_ticks);
            }
            Some(_) => self.running_ticks = self.running_ticks.saturating_add(1),
            None => {}
        }
    }
}

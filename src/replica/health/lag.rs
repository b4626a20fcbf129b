//! Measures how long a machine takes to reach the entries that another replica has applied. A count of entries would say
//! little, since one can take a microsecond or a minute.

use crate::types::Index;

/// A machine is stale once it has lacked an entry for this many election timeouts. It is current again once it reaches one
/// in half the time.
const STALE_TIMEOUTS: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    Current,
    /// The machine is new, and has yet to show that it keeps up.
    Unproven,
    Stale,
}

pub(super) struct Lag {
    freshness: Freshness,
    /// The entry that the machine is timed to reach.
    goal: Option<Index>,
    elapsed_ticks: u32,
    stale_ticks: u32,
}

impl Lag {
    pub(super) fn new(election_ticks: u32) -> Self {
        let stale_ticks = election_ticks.saturating_mul(STALE_TIMEOUTS);
        Self { freshness: Freshness::Current, goal: None, elapsed_ticks: 0, stale_ticks }
    }

    pub(super) fn freshness(&self) -> Freshness {
        self.freshness
    }

    pub(super) fn restart(&mut self) {
        if self.freshness == Freshness::Current {
            self.freshness = Freshness::Unproven;
            self.goal = None;
        }
    }

    pub(super) fn tick(&mut self, applied: Index, applied_elsewhere: Option<Index>) {
        let Some(latest) = applied_elsewhere else { return };
        self.elapsed_ticks = self.elapsed_ticks.saturating_add(1);
        // A new leader might have applied less.
        match self.goal.map(|goal| goal.min(latest)) {
            Some(goal) if applied < goal => {
                if self.elapsed_ticks >= self.stale_ticks {
                    self.freshness = Freshness::Stale;
                }
                return;
            }
            Some(_) if self.elapsed_ticks <= self.stale_ticks / 2 => self.freshness = Freshness::Current,
            Some(_) | None => {}
        }
        self.goal = Some(latest);
        self.elapsed_ticks = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The states of a new machine that applies entries this many ticks after a busy leader, without repetitions.
    fn states(delay_at: impl Fn(u64) -> u64) -> Vec<Freshness> {
        let mut lag = Lag::new(10);
        lag.restart();
        let mut states = Vec::new();
        for tick in 100..1_000 {
            lag.tick(Index(tick - delay_at(tick)), Some(Index(tick)));
            states.push(lag.freshness());
        }
        states.dedup();
        states
    }

    #[test]
    fn a_machine_stays_stale_until_it_is_close_behind() {
        use Freshness::{Current, Stale, Unproven};
        assert_eq!(states(|_| 5), [Unproven, Current]);
        assert_eq!(states(|tick| if tick < 500 { 70 } else { 40 }), [Unproven, Stale]);
        assert_eq!(states(|tick| if tick < 500 { 70 } else { 20 }), [Unproven, Stale, Current]);
    }
}

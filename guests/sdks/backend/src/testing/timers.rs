//! Timers in the test cluster.

use super::events::Effects;
use super::{Action, Cluster};
use crate::{Apply, Backend, Caller, Decode, Encode, Timers};

/// Maximum number of `due` calls without the clock advancing. A backend that needs more is assumed to loop forever.
const MAX_CALLS_AT_A_TIME: usize = 1000;

/// Pointers to the methods of [`Timers`], because [`Cluster`] also supports backends that do not implement it.
pub(super) struct TimerFunctions<B> {
    next_due_ms: fn(&B) -> Option<u64>,
    due: fn(&mut B, &mut Apply),
}

impl<B: Timers> Cluster<B> {
    /// Enables timers: [`wait_ms`](Self::wait_ms) then calls [`Timers::due`] at each deadline that it passes.
    #[must_use]
    pub fn with_timers(self) -> Self {
        Self { timers: Some(TimerFunctions { next_due_ms: B::next_due_ms, due: B::due }), ..self }
    }
}

impl<B: Backend> Cluster<B>
where
    B::Codec: Encode<B::Command> + Encode<B::Query> + Decode<B::Reply>,
{
    /// Runs all timers that are due up to `end_ms`.
    pub(super) fn run_timers(&mut self, end_ms: u64) {
        let mut calls = 0;
        while let Some(due_ms) = self.next_due_ms().filter(|due_ms| *due_ms <= end_ms) {
            calls = if due_ms > self.time_ms { 1 } else { calls + 1 };
            assert!(calls <= MAX_CALLS_AT_A_TIME, "after {MAX_CALLS_AT_A_TIME} calls, {due_ms} ms is still due next");
            self.index += 1;
            self.time_ms = self.time_ms.max(due_ms);
            let at = Apply::at(self.index, self.time_ms).with_memory_budget(self.memory_budget_bytes);
            let effects = self.timers.as_ref().map(|timers| timers.call(&mut self.backend, at)).unwrap_or_default();
            self.record_effects(Action::Due { effects: effects.clone() }, effects);
        }
    }

    fn next_due_ms(&self) -> Option<u64> {
        self.timers.as_ref()?.next_due_ms(&self.backend)
    }
}

impl<B: Backend> TimerFunctions<B> {
    fn call(&self, backend: &mut B, at: Apply) -> Effects {
        let mut at = at.with_caller(Caller::Host);
        (self.due)(backend, &mut at);
        Effects::of::<B>(at)
    }

    pub(super) fn next_due_ms(&self, backend: &B) -> Option<u64> {
        (self.next_due_ms)(backend)
    }

    /// In a replay, a deadline that was drawn at random can be a later one.
    pub(super) fn call_if_due(&self, backend: &mut B, at: Apply) -> Effects {
        let is_due = self.next_due_ms(backend).is_some_and(|due_ms| due_ms <= at.time_ms());
        if is_due { self.call(backend, at) } else { Effects::default() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Bincode, Query};

    /// Rings at the times set by commands. A query returns the times at which it has rung.
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Alarm {
        is_broken: bool,
        times: BTreeSet<u64>,
        rang: Vec<u64>,
        #[serde(skip)]
        is_silent: bool,
    }

    impl Backend for Alarm {
        const VERSION: &'static str = "alarm 1";
        type Codec = Bincode;
        type Command = u64;
        type Query = ();
        type Reply = Vec<u64>;

        fn init(config: &[u8]) -> Result<Self, String> {
            let (times, rang) = (BTreeSet::new(), Vec::new());
            Ok(Self { is_broken: config == b"broken", times, rang, is_silent: config == b"forgetful" })
        }

        fn apply(&mut self, after_ms: u64, at: &mut Apply) -> Result<Vec<u64>, String> {
            self.times.insert(at.time_ms() + after_ms);
            Ok(Vec::new())
        }

        fn query(&self, (): (), at: &mut Query) -> Result<Vec<u64>, String> {
            at.watch("rang");
            Ok(self.rang.clone())
        }
    }

    impl Timers for Alarm {
        fn next_due_ms(&self) -> Option<u64> {
            self.times.first().copied().filter(|_| !self.is_silent)
        }

        fn due(&mut self, at: &mut Apply) {
            if !self.is_broken {
                self.times.pop_first();
            }
            self.rang.push(at.time_ms());
            at.changed("rang");
        }
    }

    #[test]
    fn timers_fire_at_their_deadlines() {
        let mut cluster = Cluster::<Alarm>::start(b"").unwrap().with_timers();
        cluster.wait_ms(0);
        for after_ms in [500, 99, 7000] {
            cluster.write(&after_ms).unwrap();
        }
        let start_ms = cluster.time_ms;
        let (_, trigger) = cluster.watch(&());
        cluster.wait_ms(97);
        assert!(!cluster.has_fired(trigger));
        cluster.wait_ms(1000);
        assert!(cluster.has_fired(trigger));
        assert_eq!((cluster.time_ms, cluster.index()), (start_ms + 1097, 5));
        assert_eq!(cluster.query(&()), Ok(vec![start_ms + 98, start_ms + 498]));
        cluster.restart();
        cluster.wait_ms(10_000);
        assert_eq!(cluster.query(&()).unwrap().len(), 3);
        cluster.check();
        assert!(cluster.samples().ends_with("wait 97\nwait 1000\nquery \nwait 10000\nquery \n"));
    }

    #[test]
    fn a_command_can_overtake_a_timer() {
        let mut cluster = Cluster::<Alarm>::start(b"").unwrap().with_timers();
        cluster.write(&5).unwrap();
        cluster.skip_ms(10);
        cluster.write(&1000).unwrap();
        assert_eq!(cluster.query(&()), Ok(vec![]));
        cluster.wait_ms(0);
        assert_eq!(cluster.query(&()), Ok(vec![cluster.time_ms]));
        cluster.check();
    }

    #[test]
    #[should_panic(expected = "the next deadline is Some(")]
    fn a_deadline_lost_by_a_restore_is_detected() {
        let mut cluster = Cluster::<Alarm>::start(b"forgetful").unwrap().with_timers();
        cluster.write(&5).unwrap();
        cluster.restart();
        cluster.wait_ms(10);
        cluster.check();
    }

    #[test]
    #[should_panic(expected = "after 1000 calls")]
    fn a_deadline_that_never_advances_is_detected() {
        let mut cluster = Cluster::<Alarm>::start(b"broken").unwrap().with_timers();
        cluster.write(&5).unwrap();
        cluster.wait_ms(10);
    }
}

//! The steps of a running service: calls, the passing of time, and changes of timers and settings.

use bytes::Bytes;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use zraft::machine::{Command, Outcome};
use zraft::protocol::{CommandError, TimerAction};
use zraft::raft::Payload;
use zraft::settings::{Budgets, Setting};

use super::Sequence;
use super::items::{MIN_AMOUNT, Place, timer_name};
use super::shop::{self, Bug, Call};

/// The number of different codes. It is small, so that unique indexes see duplicates.
pub const CODES: u8 = 40;
/// Maximum number of entries that the work of one moment takes.
const MAX_DUE_ENTRIES: usize = 100;

impl Sequence {
    pub(super) fn any_call(&mut self) {
        let Self { rng, model, now_ms, deleted, .. } = self;
        let amount = rng.random_range(MIN_AMOUNT..2 * MIN_AMOUNT);
        // Round times make several things due at once.
        let [expires_ms, remind_ms] =
            [0.3, 0.5].map(|share| rng.random_bool(share).then(|| (*now_ms / 500 + rng.random_range(1..12)) * 500));
        let existing = model.orders().map(|(id, _)| id).choose(rng);
        let known = if rng.random() { existing } else { deleted.iter().rev().take(4).copied().choose(rng) };

        let call = match (rng.random_range(0..10), known) {
            (0..3, Some(id)) => Call::Put { id, code: rng.random_range(0..CODES), amount, expires_ms },
            (3..6, _) => {
                let ids = model.items.keys().map(|(Place::Order(id) | Place::Receipt(id) | Place::Reminder(id))| *id);
                let ids: Vec<_> = ids.filter(|_| rng.random_bool(0.25)).collect();
                deleted.extend(ids.choose(rng));
                Call::Delete(ids)
            }
            _ => {
                let codes = (0..rng.random_range(1..4)).map(|_| rng.random_range(0..CODES)).collect();
                Call::Insert { codes, amount, expires_ms, remind_ms }
            }
        };
        let before = self.cluster.items();
        self.call(&call);
        self.save_undo(before);
    }

    pub(super) fn call(&mut self, call: &Call) {
        self.note(call);
        let payload = Payload::Data(Command::Write { data: shop::request("run", call) }.encode());
        let result_of = |outcome| match outcome {
            Outcome::Written(Ok(reply)) => Ok(shop::result::<Vec<u64>>(&reply)),
            Outcome::Written(Err(CommandError::Refused(reason))) => Err(reason),
            other => panic!("a call comes to {other:?}"),
        };
        let limit_bytes = self.limit_bytes();
        let ids = self.attempt("call", payload, limit_bytes, result_of, |model, at| model.call(at, call));

        assert!(self.cluster.size_bytes() <= limit_bytes, "a call exceeds the quota");
        assert!(ids.iter().flatten().all(|id| *id > self.highest_id), "{ids:?} follow {}", self.highest_id);
    }

    pub(super) fn wait(&mut self) {
        let max_ms = if self.rng.random_bool(0.03) { 3_600_000 } else { 2_000 };
        self.now_ms += self.rng.random_range(0..max_ms);
        self.meet_deadlines();
    }

    /// Advances the time only if the machine asks for it, as a leader does.
    fn meet_deadlines(&mut self) {
        self.note("meet the deadlines");
        let has_expired = self.model.expire(self.now_ms);
        self.count_if(has_expired && !self.model.are_timers_on, "expiry", "with timers off");

        for _ in 0..MAX_DUE_ENTRIES {
            let due = self.model.due(self.now_ms);
            if self.cluster.machine.next_deadline_ms().is_none_or(|deadline_ms| deadline_ms > self.now_ms) {
                return assert!(due.is_empty(), "the machine has no deadline for {due:?}");
            }
            let event = match self.model.build.bug {
                Some(Bug::FailingTimers) => "failed",
                _ if self.is_full() => "done in a full state",
                _ => "done",
            };
            self.count_if(!due.is_empty(), "timer", event);

            let at = self.next_moment();
            self.model.run_timers(at);
            assert_eq!(self.apply(&Command::AdvanceTime), Outcome::Nothing);
        }
        panic!("the due work never ends");
    }

    pub(super) fn change_timer(&mut self) {
        let Some((id, _)) = self.model.orders().choose(&mut self.rng) else { return };
        let action = if self.rng.random() { TimerAction::Run } else { TimerAction::Drop };
        self.note((action, id));

        let place = Place::Reminder(id);
        let exists = self.model.items.contains_key(&place);
        match action {
            TimerAction::Run => self.model.reschedule(place, self.now_ms),
            TimerAction::Drop => self.model.remove(place),
        }
        let outcome = self.apply(&Command::ChangeTimer { by: None, name: timer_name(id), action });
        assert_eq!(outcome, if exists { Outcome::TimerChanged } else { Outcome::NoSuchTimer });
        self.count_if(exists, "timer", "changed");
    }

    pub(super) fn change_settings(&mut self) {
        let changes = self.pick_settings();
        let outcome = self.apply(&Command::ChangeSettings { by: None, changes: changes.clone() });
        assert_eq!(outcome, Outcome::SettingsChanged(changes));
    }

    /// Picks new settings, and gives them to the model. With the ballast, the quota is just above or below the size.
    pub(super) fn pick_settings(&mut self) -> Vec<Setting> {
        self.model.are_timers_on = self.rng.random_bool(0.75);
        let quota_bytes = (self.cluster.size_bytes() + self.rng.random_range(0..900)).saturating_sub(250);
        let changes = vec![
            Setting::Timers(self.model.are_timers_on),
            Setting::MemoryBytes(quota_bytes.max(Budgets::MIN_MEMORY_BYTES)),
        ];
        self.note(&changes);
        changes
    }

    /// Asserts that expired rows, unneeded indexes and abandoned imports free their space, even with timers off.
    pub(super) fn check_housekeeping(&mut self) {
        self.now_ms += 3_600_000;
        self.meet_deadlines();
        self.compare();

        let mut copy = self.cluster.with_room();
        let ids = self.model.items.keys().map(|(Place::Order(id) | Place::Receipt(id) | Place::Reminder(id))| *id);
        let data = shop::request("run", &Call::Delete(ids.collect()));
        copy.apply(Payload::Data(Command::Write { data }.encode()), self.now_ms);
        assert_eq!(copy.leftovers(), Vec::<Bytes>::new(), "keys remain after everything was deleted");
    }
}

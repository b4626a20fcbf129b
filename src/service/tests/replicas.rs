//! Replicas agree with each other and with a simple model, regardless of batching, snapshots and the layering of their
//! state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::{TestBase, at, new_service, next_base, restore, snapshot, state_of, text};
use crate::interface::Value;
use crate::machine::{BackendCommand, BackendReply, Key, Moment};
use crate::service::Service;
use crate::service::testing::{HOLD_MS, Seats};

const EVENTS: [&str; 2] = ["a", "b"];

#[derive(Clone, Debug)]
enum Step {
    SetCapacity(usize, u32),
    Hold(usize, u32),
    /// Confirms one of the holds so far.
    Confirm(prop::sample::Index),
    /// In a session, if one is open.
    Present(prop::sample::Index, u8),
    Fail(&'static str),
    Open,
    End(prop::sample::Index),
    AdvanceTime,
}

fn step() -> impl Strategy<Value = (Step, u64)> {
    let wait_ms = prop_oneof![3 => Just(0), 1 => 0..HOLD_MS];
    let step = prop_oneof![
        1 => (0..2usize, 0u32..20).prop_map(|(event, seats)| Step::SetCapacity(event, seats)),
        4 => (0..2usize, 0u32..5).prop_map(|(event, seats)| Step::Hold(event, seats)),
        3 => any::<prop::sample::Index>().prop_map(Step::Confirm),
        3 => (any::<prop::sample::Index>(), 0u8..6).prop_map(|(session, name)| Step::Present(session, name)),
        1 => prop::sample::select(vec!["error", "trap", "refused"]).prop_map(Step::Fail),
        1 => Just(Step::Open),
        1 => any::<prop::sample::Index>().prop_map(Step::End),
        2 => Just(Step::AdvanceTime),
    ];
    (step, wait_ms)
}

/// What an entry does to a service.
#[derive(Clone, Debug)]
enum Entry {
    Command(BackendCommand),
    Open(Moment),
    End(Moment, u64),
    AdvanceTime(Moment),
}

/// A model of the service in plain maps. Its calls return the expected results.
#[derive(Default)]
struct Model {
    capacity: BTreeMap<usize, i64>,
    sold: BTreeMap<usize, i64>,
    /// Each hold has its expiry time. An expired hold keeps its seats until time advances.
    holds: BTreeMap<u64, (usize, i64, u64)>,
    here: BTreeMap<u8, u64>,
    sessions: Vec<u64>,
}

impl Model {
    fn free(&self, event: usize) -> i64 {
        let held: i64 = self.holds.values().filter(|(of, ..)| *of == event).map(|(_, seats, _)| seats).sum();
        self.capacity.get(&event).unwrap_or(&0) - held - self.sold.get(&event).unwrap_or(&0)
    }

    fn hold(&mut self, at: Moment, event: usize, seats: u32) -> Option<Value> {
        if self.free(event) < i64::from(seats) {
            return Some(Value::Result(Err(Some(Box::new(text("there are not enough seats"))))));
        }
        let until_ms = at.time_ms + HOLD_MS;
        self.holds.insert(at.index, (event, seats.into(), until_ms));
        let ticket = Value::Tuple(vec![Value::U64(at.index), Value::U64(until_ms)]);
        Some(Value::Result(Ok(Some(Box::new(ticket)))))
    }

    fn confirm(&mut self, at: Moment, id: u64) -> Option<Value> {
        match self.holds.get(&id) {
            Some((event, seats, until_ms)) if *until_ms > at.time_ms => {
                *self.sold.entry(*event).or_default() += seats;
                self.holds.remove(&id);
                Some(Value::Result(Ok(None)))
            }
            _ => Some(Value::Result(Err(Some(Box::new(text("the seats are no longer held")))))),
        }
    }
}

/// The function of a command, and the result that the model expects. `None` if it fails.
type Expected = Option<(&'static str, Option<Value>)>;

/// Converts steps to entries.
fn plan(steps: Vec<(Step, u64)>, model: &mut Model) -> Vec<(Entry, Expected)> {
    let mut now_ms = 1_000;
    let mut holds = vec![0];
    let mut entries = Vec::new();
    for (number, (step, wait_ms)) in steps.into_iter().enumerate() {
        now_ms += wait_ms;
        let at = at(number as u64 + 1, now_ms);
        let call = |function, arguments: &[Value]| Entry::Command(super::command(at, function, arguments));
        entries.push(match step {
            Step::SetCapacity(event, seats) => {
                model.capacity.insert(event, seats.into());
                (call("set-capacity", &[text(EVENTS[event]), Value::U32(seats)]), Some(("set-capacity", None)))
            }
            Step::Hold(event, seats) => {
                holds.push(at.index);
                let result = model.hold(at, event, seats);
                (call("hold", &[text(EVENTS[event]), Value::U32(seats)]), Some(("hold", result)))
            }
            Step::Confirm(hold) => {
                let id = *hold.get(&holds);
                (call("confirm", &[Value::U64(id)]), Some(("confirm", model.confirm(at, id))))
            }
            Step::Present(session, name) if !model.sessions.is_empty() => {
                let session = *session.get(&model.sessions);
                model.here.insert(name, session);
                let command = super::command(at, "present", &[text(&name.to_string())]);
                (Entry::Command(BackendCommand { session: Some(session), ..command }), Some(("present", None)))
            }
            Step::Fail("error") => {
                let error = Value::Result(Err(Some(Box::new(text("as you wish")))));
                (call("fail", &[text("error")]), Some(("fail", Some(error))))
            }
            Step::Fail(how) => (call("fail", &[text(how)]), None),
            Step::Open => {
                model.sessions.push(at.index);
                (Entry::Open(at), None)
            }
            Step::End(session) if !model.sessions.is_empty() => {
                let ended = model.sessions.remove(session.index(model.sessions.len()));
                model.here.retain(|_, session| *session != ended);
                (Entry::End(at, ended), None)
            }
            Step::Present(..) | Step::End(_) | Step::AdvanceTime => {
                model.holds.retain(|_, (_, _, until_ms)| *until_ms > now_ms);
                (Entry::AdvanceTime(at), None)
            }
        });
    }
    entries
}

/// A reply if the entry has one, and the changed keys.
type Outcome = (Option<BackendReply>, Vec<Key>);

/// Applies entries, `batch` commands at a time.
fn run(service: &mut Service, entries: &[Entry], batch: usize) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut commands = Vec::new();
    let flush = |service: &mut Service, commands: &mut Vec<BackendCommand>, outcomes: &mut Vec<Outcome>| {
        let applied = service.apply(commands).unwrap();
        outcomes.extend(applied.into_iter().map(|outcome| (Some(outcome.reply), outcome.changed)));
        commands.clear();
    };
    for entry in entries {
        if let Entry::Command(command) = entry {
            commands.push(command.clone());
            if commands.len() >= batch {
                flush(service, &mut commands, &mut outcomes);
            }
            continue;
        }
        flush(service, &mut commands, &mut outcomes);
        let changed = match entry {
            Entry::Open(at) => {
                service.open_session(at.index).unwrap();
                Vec::new()
            }
            Entry::End(at, session) => service.expire_session(*at, *session).unwrap(),
            Entry::AdvanceTime(at) => service.advance_time(*at).unwrap(),
            Entry::Command(_) => unreachable!(),
        };
        outcomes.push((None, changed));
    }
    flush(service, &mut commands, &mut outcomes);
    outcomes
}

/// The component's data.
fn data(service: &Service) -> BTreeMap<Key, Bytes> {
    let range = crate::service::state::layout::all(vec![crate::service::state::layout::DATA].into());
    state_of(service).entries(&range, crate::service::Order::Ascending).collect::<Result<_, _>>().unwrap()
}

proptest! {
    #[test]
    fn replicas_agree_however_they_reached_their_state(
        steps in prop::collection::vec(step(), 1..80),
        cuts in prop::collection::vec((1usize..20, 1usize..6, prop::option::of(1u32..200), any::<bool>()), 80),
    ) {
        let mut model = Model::default();
        let planned = plan(steps, &mut model);
        let entries: Vec<_> = planned.iter().map(|(entry, _)| entry.clone()).collect();

        // The first replica applies entries one by one.
        let mut first = new_service();
        let mut outcomes = Vec::new();
        for (entry, expected) in &planned {
            let before = data(&first);
            let (reply, changed) = run(&mut first, std::slice::from_ref(entry), 1).remove(0);
            match (&reply, expected) {
                (Some(Ok(reply)), Some((function, result))) => {
                    prop_assert_eq!(&Seats::default().result(function, reply), result);
                }
                (Some(Err(_)), None) | (None, None) => {}
                other => panic!("{other:?}"),
            }
            let after = data(&first);
            let differs = |key: &&Key| before.get(*key) != after.get(*key);
            prop_assert!(before.keys().chain(after.keys()).filter(differs).all(|key| changed.contains(key)));
            outcomes.push((reply, changed));
        }
        let free = EVENTS.map(|event| super::query(&mut first, "free", &[text(event)]));
        prop_assert_eq!(free, [0, 1].map(|event| Some(Value::U32(model.free(event).max(0) as u32))));
        let here = model.here.keys().map(|name| text(&name.to_string())).collect();
        prop_assert_eq!(super::query(&mut first, "here", &[]), Some(Value::List(here)));

        // The second one gets them in batches, and is restored, or moves its state to a base, in between.
        let mut second = new_service();
        let mut base = BTreeMap::new();
        let mut done = 0;
        for (count, batch, chunk_bytes, commits) in cuts {
            let until = entries.len().min(done + count);
            prop_assert_eq!(&run(&mut second, &entries[done..until], batch)[..], &outcomes[done..until]);
            done = until;
            if let Some(chunk_bytes) = chunk_bytes {
                second = restore(snapshot(&mut second, chunk_bytes), None).unwrap();
                base = BTreeMap::new();
            }
            let mut state = state_of(&second);
            if commits && !state.freeze() {
                base = next_base(&base, &state);
                state.committed(Arc::new(TestBase(base.clone())));
            }
            second = super::with_state(state);
        }
        prop_assert_eq!(done, entries.len());
        prop_assert_eq!(snapshot(&mut second, 500), snapshot(&mut first, 500));
    }
}

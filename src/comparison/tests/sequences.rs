//! What one entry means for the next ones.

use super::*;
use crate::machine::{Ruling, Seed};
use crate::protocol::{BackendFault, GuestFault};
use crate::service::testing::Seats;
use crate::types::SessionId;

fn with_body(body: Body) -> Build {
    Build { body, ..Build::returning(Type::U64, &json!(0)) }
}

#[test]
fn one_difference_causes_no_others() {
    fn append(store: &mut Transaction, first: &'static str) -> Result<Option<Value>, StoreError> {
        let before = store.get(b"log")?.unwrap_or_else(|| first.into());
        store.put("log", [&before[..], b"."].concat().into()).map(|()| None)
    }
    let old = with_body(|store| append(store, "old"));
    let command = call(&old);
    let mut pair = Pair::of(old, with_body(|store| append(store, "new")));
    assert_eq!([&command; 3].map(|command| pair.differs(command)), [true, false, false]);
    assert_eq!(pair.forks.count, 2);
}

#[test]
fn the_handlers_of_timers_and_sessions_are_compared() {
    let old = Build::writing(&json!("u8"), &[json!({ "timer": "k/1", "at_ms": 1_000, "data": 1 })]);
    let body: Body = |store| {
        let is_handler = store.context().caller.is_host;
        if is_handler { store.put("handled", Bytes::new()).map(|()| None) } else { Ok(None) }
    };
    let commands = [call(&old), Command::AdvanceTime, Command::CloseSession { session: SessionId(1) }];
    let mut pair = Pair::of(old.clone(), Build { body, ..old });
    assert_eq!(commands.map(|command| pair.differs(&command)), [false, true, true]);
}

#[test]
fn an_overflow_of_the_stack_differs_only_if_one_build_has_none() {
    let seats = Seats::default();
    for (how, differs) in [("overflow", false), ("fixed", true)] {
        let how = Value::String(how.to_owned());
        let mut pair = Pair::of(seats.clone(), seats.clone());
        assert!(!pair.differs(&Command::Write { data: seats.call("fail-later", &[how.clone(), Value::U64(0)]) }));

        let data = seats.call("fail", &[how]);
        let write = Command::SessionWrite { session: SessionId(1), seq: 1, acked_up_to: 0, is_ephemeral: false, data };
        for command in [&Command::AdvanceTime, &write] {
            let fault = BackendFault { kind: GuestFault::StackOverflow, message: "on the leader".to_owned() };
            pair.rulings.rulings.push((pair.last.next(), Ruling::Skip(fault)));
            assert_eq!(pair.differs(command), differs, "{command:?}");
        }
        assert!(pair.apply(&write).is_none(), "a retry is not compared");
    }
}

#[test]
fn the_new_build_runs_as_many_timers_as_the_cluster_has_whatever_they_cost() {
    let seats = Seats::default();
    let mut pair = Pair::of(seats.clone(), seats.clone());
    for number in 0..16 {
        let how = Value::String(format!("costly {number}"));
        assert!(!pair.differs(&Command::Write { data: seats.call("fail-later", &[how, Value::U64(0)]) }));
    }

    let fault = BackendFault { kind: GuestFault::OutOfFuel, message: "too many".to_owned() };
    pair.rulings.rulings.push((pair.last.next(), Ruling::Skip(fault)));
    pair.rulings.budget = Budget::Relaxed;
    let skipped_and_run = [(); 2].map(|()| pair.differs(&Command::RunTimers { count: 16 }));
    assert_eq!(skipped_and_run, [false, false]);
}

/// Takes IDs, and returns the first.
fn take_ids<const COUNT: usize>(store: &mut Transaction) -> Result<Option<Value>, StoreError> {
    let ids = (0..COUNT).map(|_| store.next_id()).collect::<Result<Vec<_>, _>>()?;
    Ok(Some(Value::U64(ids[0])))
}

fn with_migration(mut build: Build) -> Build {
    Arc::make_mut(&mut build.description).migrations.push("first".to_owned());
    build
}

#[test]
fn extra_ids_do_not_shift_those_of_later_calls() {
    let old = with_body(take_ids::<1>);
    let greedy = with_body(take_ids::<9>);
    for (new, forks) in [(old.clone(), 1), (greedy.clone(), 2), (with_migration(greedy), 2)] {
        let mut pair = Pair::of(old.clone(), new);
        for time_ms in [1, 1, 2, 3] {
            pair.time_ms = 1_780_000_000_000 + time_ms;
            assert!(!pair.differs(&call(&old)));
        }
        assert_eq!(pair.forks.count, forks, "only a call in the same millisecond needs a new fork");
    }
}

#[test]
fn an_equal_build_has_the_seed_and_does_not_migrate_again() {
    let build = with_migration(with_body(|store| {
        assert_eq!(store.context().seed, Some(Seed::FIXED));
        let is_first = store.get(b"ran")?.is_none();
        store.put("ran", Bytes::new()).map(|()| Some(Value::U64(is_first.into())))
    }));
    assert!(!compare_call(build.clone(), build).differs());
}

//! What one entry means for the next ones.

use super::*;
use crate::machine::Ruling;
use crate::protocol::{BackendFault, GuestFault};
use crate::service::testing::Seats;
use crate::types::SessionId;

fn with_body(body: Body) -> Build {
    Build { body, ..Build::returning(Type::U64, &json!(0)) }
}

#[test]
fn one_difference_causes_no_others() {
    fn append(store: &mut Transaction, first: &'static str) -> Result<Option<Value>, StoreError> {
        let before = store.get(&"log".into())?.unwrap_or_else(|| first.into());
        store.put("log".into(), [&before[..], b"."].concat().into()).map(|()| None)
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
        if is_handler { store.put("handled".into(), Bytes::new()).map(|()| None) } else { Ok(None) }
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

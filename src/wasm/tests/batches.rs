//! What a leader has applied succeeds on its followers, even if it ran a version that passed commands in batches.

use super::*;
use crate::client::kv_api::{KvCommand, KvExpected};
use crate::codec::encode;
use crate::feature_level::FeatureLevel;
use crate::machine::Budget;

const ACCOUNTS: &[u8] = include_bytes!("../../../tests/components/accounts.wasm");
const TICKER: &[u8] = include_bytes!("../../../tests/components/ticker-timed.wasm");

static ACCOUNTS_BACKEND: LazyLock<WasmBackend> = LazyLock::new(|| WASM.compile(ACCOUNTS).unwrap());

/// Whether a command of this many rounds passes in a batch of `count`, whose other commands are cheap.
fn passes(rounds: u64, count: usize, budget: Budget, level: FeatureLevel) -> bool {
    let budgets = Budgets { apply_fuel: 1_000_000, ..SMALL };
    let mut backend = ACCOUNTS_BACKEND.factory(CLUSTER, budgets).init(at(0), b"").unwrap();
    backend.set_level(level);
    backend.set_budget(budget);

    let costs = std::iter::once(rounds).chain(std::iter::repeat(0)).take(count);
    let of_cost = |(index, rounds)| command(index, format!(r#"{{"action":"nothing","rounds":{rounds}}}"#));
    backend.apply(&Vec::from_iter((1..).zip(costs).map(of_cost))).is_ok()
}

/// The rounds that take nearly one budget.
fn rounds_per_budget() -> u64 {
    let steps = std::iter::successors(Some(1000), |rounds| Some(rounds + rounds / 10));
    steps.take_while(|rounds| passes(*rounds, 1, Budget::Configured, FeatureLevel::NEWEST)).last().unwrap()
}

#[test]
fn a_command_cannot_use_the_fuel_of_cheap_ones() {
    assert!(!passes(2 * rounds_per_budget(), 8, Budget::Configured, FeatureLevel::NEWEST));
}

#[test]
fn followers_pass_what_a_leader_of_an_earlier_version_can_have_pooled() {
    for (budgets, level) in [(12, FeatureLevel::ANY_BATCHES), (96, FeatureLevel(8))] {
        assert!(passes(budgets * rounds_per_budget(), 1, Budget::Relaxed, level));
    }
}

/// Applies batches, each of which sets the deadline to these values in turn. `next` traps unless that is a number.
fn deadline_after(batches: &[&[&str]], budget: Budget, level: FeatureLevel) -> Result<Option<u64>, Fault> {
    let mut backend = WASM.compile(TICKER).unwrap().factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
    backend.set_level(level);
    backend.set_budget(budget);

    let mut indexes = 1..;
    for values in batches {
        let commands =
            values.iter().zip(&mut indexes).map(|(value, index)| command(index, format!("\0deadline{value}")));
        backend.apply(&Vec::from_iter(commands))?;
    }
    backend.refresh_deadline(at(indexes.start))?;
    Ok(backend.next_deadline_ms())
}

#[test]
fn a_leader_fails_on_a_timer_that_traps_even_if_its_batch_clears_it() {
    for (budget, level) in [(Budget::Configured, FeatureLevel(8)), (Budget::Repeated, FeatureLevel::ANY_BATCHES)] {
        assert_eq!(deadline_after(&[&["6", "7"]], budget, level), Ok(Some(7)));
        assert!(deadline_after(&[&["never", "7"]], budget, level).is_err());
    }
}

#[test]
fn a_replay_of_an_earlier_level_asks_for_the_deadline_only_at_its_end() {
    for budget in [Budget::Repeated, Budget::Relaxed, Budget::Unlimited] {
        assert_eq!(deadline_after(&[&["never"], &["7"]], budget, FeatureLevel(8)), Ok(Some(7)));
    }
}

#[test]
fn a_follower_has_room_for_the_replies_of_many_batches_of_its_leader() {
    let put = KvCommand::Put { key: b"k".to_vec(), value: vec![7; 900_000] };
    // Each conflict replies with the value. Together they exceed what any call may return.
    let conflict = KvCommand::CompareAndSet { key: b"k".to_vec(), expected: KvExpected::Absent, new: None };
    let messages = std::iter::once(&put).chain(std::iter::repeat_n(&conflict, 320));
    let commands = Vec::from_iter((1..).zip(messages).map(|(index, message)| command(index, encode(message))));

    for budget in [Budget::Configured, Budget::Relaxed] {
        let mut backend = KV_BACKEND.factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
        backend.set_budget(budget);
        let outcomes = backend.apply(&commands).unwrap();
        assert!(outcomes.last().unwrap().reply.as_ref().unwrap().len() > 900_000);
    }
}

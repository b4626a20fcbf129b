//! Compares the checkers with a brute-force search, which tries every order of a few operations on a single copy of the
//! data.

use std::collections::BTreeMap;

use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use zraft_test_support::chaos::check::bank::{ACCOUNTS, INITIAL_BALANCE};
use zraft_test_support::chaos::check::linearizable::{self, Interval, RegisterOp};
use zraft_test_support::chaos::check::{self, Outcome};
use zraft_test_support::chaos::history::{Answer, Call, History, Operation, Outcome as Ended, Workload};
use zraft_test_support::linearizable::Verdict;

/// A single copy of all data.
#[derive(Clone)]
struct SingleCopy {
    values: BTreeMap<u32, u64>,
    list: Vec<u64>,
    count: u64,
    balances: Vec<u64>,
    ledger: Vec<u64>,
}

impl SingleCopy {
    fn new() -> Self {
        let balances = vec![INITIAL_BALANCE; ACCOUNTS as usize];
        Self { values: BTreeMap::new(), list: Vec::new(), count: 0, balances, ledger: Vec::new() }
    }

    fn apply(&mut self, call: Call) -> Answer {
        let (upgrades, build) = (0, 1);
        match call {
            Call::Get { key } => Answer::Value(self.values.get(&key).copied()),
            Call::Put { key, value } => {
                self.values.insert(key, value);
                Answer::Done
            }
            Call::CompareAndSet { key, expected, value } => {
                let found = self.values.get(&key).copied();
                if found != Some(expected) {
                    return Answer::Value(found);
                }
                self.values.insert(key, value);
                Answer::Done
            }
            Call::Append { value, .. } => {
                self.list.push(value);
                Answer::Length(self.list.len() as u64)
            }
            Call::ReadList { .. } => Answer::List(self.list.clone()),
            Call::Increment => {
                self.count += 1;
                Answer::Count(self.count)
            }
            Call::ReadCounter => Answer::Count(self.count),
            Call::Transfer { id, from, to, amount } => {
                let number = self.ledger.len() as u64;
                let left = self.balances[from as usize];
                let Some(left) = left.checked_sub(amount) else {
                    return Answer::TooLittle { number, left, upgrades, build };
                };
                self.balances[from as usize] = left;
                self.balances[to as usize] += amount;
                self.ledger.push(id);
                Answer::Moved { number: number + 1, left, upgrades, build }
            }
            Call::ReadBalances => {
                let number = self.ledger.len() as u64;
                Answer::Balances { number, balances: self.balances.clone(), upgrades, build }
            }
            Call::ReadLedger => Answer::List(self.ledger.clone()),
            call => panic!("{call:?} is not for a single copy"),
        }
    }
}

/// Returns whether some order explains all remaining operations.
fn explains(single: &SingleCopy, left: &[&Operation]) -> bool {
    if left.iter().all(|operation| !matches!(operation.outcome, Ended::Ok(_))) {
        return true;
    }
    // An operation that was called after another had returned cannot be first.
    let returned = left.iter().filter(|operation| matches!(operation.outcome, Ended::Ok(_))).map(|one| one.ended_ns);
    let first_return = returned.min().unwrap_or(u64::MAX);
    (0..left.len()).filter(|place| left[*place].called_ns <= first_return).any(|place| {
        let mut after = single.clone();
        let answer = after.apply(left[place].call);
        if matches!(&left[place].outcome, Ended::Ok(answered) if *answered != answer) {
            return false;
        }
        let rest = [&left[..place], &left[place + 1..]].concat();
        explains(&after, &rest)
    })
}

fn brute_force(operations: &[Operation]) -> bool {
    let left: Vec<_> = operations.iter().filter(|operation| !matches!(operation.outcome, Ended::Failed(_))).collect();
    explains(&SingleCopy::new(), &left)
}

fn random_call(workload: Workload, rng: &mut ChaCha8Rng, value: u64) -> Call {
    match workload {
        Workload::Register => match rng.random_range(0..3) {
            0 => Call::Get { key: 0 },
            1 => Call::Put { key: 0, value },
            _ => Call::CompareAndSet { key: 0, expected: rng.random_range(1..=value), value },
        },
        Workload::List if rng.random() => Call::ReadList { list: 0 },
        Workload::List => Call::Append { list: 0, value },
        Workload::Counter if rng.random_ratio(1, 3) => Call::ReadCounter,
        Workload::Counter => Call::Increment,
        _ if rng.random_ratio(1, 3) => Call::ReadBalances,
        _ => {
            let from = rng.random_range(0..2);
            Call::Transfer { id: value, from, to: 1 - from, amount: rng.random_range(1..=3 * INITIAL_BALANCE / 2) }
        }
    }
}

fn last_read(workload: Workload) -> Call {
    match workload {
        Workload::Register => Call::Get { key: 0 },
        Workload::List => Call::ReadList { list: 0 },
        Workload::Counter => Call::ReadCounter,
        _ => Call::ReadLedger,
    }
}

/// Generates a correct history: a few clients served by a single copy, followed by a final read.
fn random_history(workload: Workload, rng: &mut ChaCha8Rng) -> Vec<Operation> {
    const END: u64 = 40;
    let count = rng.random_range(1..=6);
    let mut operations: Vec<_> = (1..=count)
        .map(|value| {
            let called_ns = rng.random_range(0..END);
            let ended_ns = rng.random_range(called_ns..END + 1);
            let (client, process) = (0, value as u32);
            let call = random_call(workload, rng, value);
            let outcome = Ended::Ok(Answer::Done);
            Operation { workload, client, process, call, called_ns, ended_ns, outcome }
        })
        .collect();
    let (called_ns, ended_ns, call) = (2 * END, 2 * END, last_read(workload));
    let outcome = Ended::Ok(Answer::Done);
    operations.push(Operation { workload, client: 0, process: 0, call, called_ns, ended_ns, outcome });
    // Pick the instant at which each operation takes effect. With an unknown outcome, that can be late or never.
    let mut moments = Vec::new();
    for (place, operation) in operations.iter_mut().enumerate() {
        match rng.random_range(0..10) {
            0..2 if place < count as usize => {
                operation.outcome = Ended::Unknown(String::new());
                moments.push((rng.random_range(operation.called_ns..=3 * END), place));
            }
            2 if place < count as usize => operation.outcome = Ended::Failed(String::new()),
            _ => moments.push((rng.random_range(operation.called_ns..=operation.ended_ns), place)),
        }
    }
    moments.shuffle(rng);
    moments.sort_by_key(|(moment, _)| *moment);
    let mut single = SingleCopy::new();
    for (_, place) in moments {
        let answer = single.apply(operations[place].call);
        if let Ended::Ok(answered) = &mut operations[place].outcome {
            *answered = answer;
        }
    }
    operations
}

/// Changes one outcome, which might make the history incorrect.
fn corrupt(operations: &mut [Operation], rng: &mut ChaCha8Rng) {
    let place = rng.random_range(0..operations.len());
    let is_last = place + 1 == operations.len();
    let other = rng.random_range(0..8);
    match &mut operations[place].outcome {
        outcome if rng.random_ratio(1, 5) && !is_last => *outcome = Ended::Failed(String::new()),
        Ended::Ok(Answer::Value(found)) => *found = Some(other).filter(|other| *other > 0),
        Ended::Ok(answer @ Answer::Done) => *answer = Answer::Value(Some(other)),
        Ended::Ok(Answer::Length(number) | Answer::Count(number)) => *number = other,
        Ended::Ok(Answer::List(values)) => {
            let was_empty = values.pop().is_none();
            if was_empty || rng.random() {
                values.insert(0, other);
            }
        }
        Ended::Ok(Answer::Moved { number, left, .. } | Answer::TooLittle { number, left, .. }) => match rng.random() {
            true => *number = other,
            false => *left += 1,
        },
        Ended::Ok(Answer::Balances { number, balances, .. }) => match rng.random() {
            true => *number = other,
            false => balances[0] += 1,
        },
        _ => {}
    }
}

#[test]
fn checkers_find_what_brute_force_finds() {
    const HISTORIES: u64 = 20_000;
    for workload in [Workload::Register, Workload::List, Workload::Counter, Workload::Bank] {
        let mut found = (0, 0);
        for seed in 0..HISTORIES {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut operations = random_history(workload, &mut rng);
            assert!(brute_force(&operations), "{operations:#?}");
            if seed % 2 == 1 {
                corrupt(&mut operations, &mut rng);
            }
            let is_explained = brute_force(&operations);
            let history = History { operations, ..History::default() };
            let verdict =
                check::check(&history).into_iter().find(|verdict| verdict.workload == workload.name()).unwrap();
            let agrees = match verdict.outcome {
                Outcome::Valid { .. } => is_explained,
                Outcome::Violation(_) => !is_explained,
                Outcome::Unknown(_) => false,
            };
            assert!(agrees, "seed {seed}: {verdict:?}, and brute force says {is_explained}: {history:#?}");
            found = if is_explained { (found.0 + 1, found.1) } else { (found.0, found.1 + 1) };
        }
        assert!(found.0 > 5_000 && found.1 > 2_000, "{}: {found:?}", workload.name());
    }
}

/// Generates a correct history in which clients overlap constantly. Each client makes its calls sequentially.
fn long_history(count: u64, rng: &mut ChaCha8Rng) -> Vec<Interval> {
    const CLIENTS: u64 = 6;
    let mut value = None;
    let op = |number: u64| {
        let op = match rng.random_range(0..3) {
            0 => RegisterOp::Read(value),
            1 => RegisterOp::Write(number + 1),
            _ => value.map_or(RegisterOp::Write(number + 1), |value| RegisterOp::Exchange(value, number + 1)),
        };
        if !matches!(op, RegisterOp::Read(_)) {
            value = Some(number + 1);
        }
        let moment = number * 10;
        let reach = 10 * CLIENTS / 2;
        Interval {
            op,
            called: moment.saturating_sub(rng.random_range(0..reach)),
            returned: moment + rng.random_range(0..reach),
        }
    };
    (0..count).map(op).collect()
}

#[test]
fn a_long_history_is_searched_in_little_time() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut history = long_history(30_000, &mut rng);
    assert_eq!(linearizable::check(&history, 2_000_000), Verdict::Linearizable);
    assert_eq!(linearizable::check(&history, 1_000), Verdict::Exhausted);
    // Insert a read of a value that was overwritten long before.
    let old = history.iter().find_map(|one| match one.op {
        RegisterOp::Write(value) => Some(value),
        _ => None,
    });
    let late = history.len() - 100;
    history[late].op = RegisterOp::Read(old);
    let Verdict::NotLinearizable { stuck_at } = linearizable::check(&history, 10_000_000) else {
        panic!("an old value was read")
    };
    assert!(stuck_at.abs_diff(late) < 10, "{stuck_at} is far from {late}");
}

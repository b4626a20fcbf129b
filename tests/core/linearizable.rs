//! Tests the checker against a brute-force search and on histories that are not linearizable.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft_test_support::linearizable::{Model, Operation, Verdict, check};

const BUDGET: u64 = 100_000;

/// A register whose operations all return its value.
struct Register;

#[derive(Clone, Copy, Debug)]
enum OnRegister {
    Write(u64),
    Read,
    /// Adds one.
    Count,
}

impl Model for Register {
    type State = u64;
    type Call = OnRegister;
    type Return = u64;

    fn apply(state: &u64, call: &OnRegister) -> (u64, u64) {
        let after = match call {
            OnRegister::Write(value) => *value,
            OnRegister::Read => *state,
            OnRegister::Count => state + 1,
        };
        (after, after)
    }
}

/// A counter that never decreases.
struct Counter;

impl Model for Counter {
    type State = u64;
    type Call = OnRegister;
    type Return = u64;

    fn apply(state: &u64, call: &OnRegister) -> (u64, u64) {
        match call {
            OnRegister::Write(_) | OnRegister::Count => (state + 1, state + 1),
            OnRegister::Read => (*state, *state),
        }
    }

    fn can_return(state: &u64, _call: &OnRegister, answer: &u64) -> bool {
        state <= answer
    }
}

type OnRegisterOnce = Operation<OnRegister, u64>;

fn returned(call: OnRegister, called: u64, returned: u64, answer: u64) -> OnRegisterOnce {
    Operation { call, called, returned: Some((returned, answer)) }
}

fn unknown(call: OnRegister, called: u64) -> OnRegisterOnce {
    Operation { call, called, returned: None }
}

fn is_linearizable<M: Model<Call = OnRegister, Return = u64>>(operations: &[OnRegisterOnce]) -> bool {
    let verdict = check::<M>(operations, BUDGET);
    assert_ne!(verdict, Verdict::Exhausted, "{operations:#?}");
    verdict == Verdict::Linearizable
}

/// Brute force: tries each operation that can come next, followed by every order of the rest.
fn is_linearizable_by_brute_force<M: Model<State = u64, Call = OnRegister, Return = u64>>(
    state: u64,
    left: &[OnRegisterOnce],
) -> bool {
    let must_come_first = |operation: &OnRegisterOnce| {
        left.iter().any(|other| other.returned.as_ref().is_some_and(|(returned, _)| *returned < operation.called))
    };
    let may_come_next = |operation: &OnRegisterOnce| {
        let (after, answer) = M::apply(&state, &operation.call);
        let fits = operation.returned.as_ref().is_none_or(|(_, returned)| *returned == answer);
        (fits && !must_come_first(operation)).then_some(after)
    };
    left.iter().all(|operation| operation.returned.is_none())
        || left.iter().enumerate().any(|(place, operation)| {
            may_come_next(operation).is_some_and(|after| {
                let mut rest = left.to_vec();
                rest.remove(place);
                is_linearizable_by_brute_force::<M>(after, &rest)
            })
        })
}

fn random_history(rng: &mut ChaCha8Rng) -> Vec<OnRegisterOnce> {
    let count = rng.random_range(1..=6);
    let mut times: Vec<u64> = (0..2 * count).collect();
    // Half of the histories are nearly sequential.
    let reach = if rng.random() { times.len() } else { 3 };
    for place in 0..times.len() {
        let other = (place + rng.random_range(0..reach)).min(times.len() - 1);
        times.swap(place, other);
    }
    let operation = |pair: &[u64]| {
        let call = match rng.random_range(0..3) {
            0 => OnRegister::Write(rng.random_range(1..3)),
            1 => OnRegister::Read,
            _ => OnRegister::Count,
        };
        let (called, end) = (pair[0].min(pair[1]), pair[0].max(pair[1]));
        let answer = match call {
            OnRegister::Write(value) if rng.random_bool(0.95) => value,
            _ => rng.random_range(0..4),
        };
        if rng.random_bool(0.2) { unknown(call, called) } else { returned(call, called, end, answer) }
    };
    times.chunks(2).map(operation).collect()
}

fn compare<M: Model<State = u64, Call = OnRegister, Return = u64>>() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut counts = [0; 2];
    for _ in 0..30_000 {
        let history = random_history(&mut rng);
        let expected = is_linearizable_by_brute_force::<M>(0, &history);
        assert_eq!(is_linearizable::<M>(&history), expected, "{history:#?}");
        counts[usize::from(expected)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 1500), "too few histories of one kind: {counts:?}");
}

#[test]
fn the_checker_agrees_with_brute_force() {
    compare::<Register>();
    compare::<Counter>();
}

#[test]
fn a_stale_read_is_caught() {
    let write = [returned(OnRegister::Write(1), 1, 2, 1), returned(OnRegister::Write(2), 3, 4, 2)];
    let read = |called, answer| [&write[..], &[returned(OnRegister::Read, called, 9, answer)]].concat();
    assert!(is_linearizable::<Register>(&read(5, 2)));
    assert!(!is_linearizable::<Register>(&read(5, 1)));
    assert!(is_linearizable::<Register>(&[write[0].clone(), returned(OnRegister::Read, 0, 3, 0)]));
}

#[test]
fn a_lost_write_is_caught() {
    let counted = |called, end, answer| returned(OnRegister::Count, called, end, answer);
    assert!(is_linearizable::<Register>(&[counted(1, 2, 1), counted(3, 4, 2)]));
    assert!(!is_linearizable::<Register>(&[counted(1, 2, 1), counted(3, 4, 1)]));
    assert!(!is_linearizable::<Register>(&[counted(1, 3, 1), counted(2, 4, 1)]));
}

#[test]
fn a_write_that_is_applied_twice_is_caught() {
    let history = |answer| [unknown(OnRegister::Count, 1), returned(OnRegister::Read, 2, 3, answer)];
    assert!(is_linearizable::<Register>(&history(0)));
    assert!(is_linearizable::<Register>(&history(1)));
    assert!(!is_linearizable::<Register>(&history(2)));
}

#[test]
fn an_operation_without_answer_may_take_effect_late_but_not_be_undone() {
    let read = |called, answer| returned(OnRegister::Read, called, called + 1, answer);
    let write = unknown(OnRegister::Write(7), 1);
    assert!(is_linearizable::<Register>(&[write.clone(), read(2, 0), read(4, 7), read(6, 7)]));
    assert!(!is_linearizable::<Register>(&[write.clone(), read(2, 7), read(4, 0)]));
    assert!(!is_linearizable::<Register>(&[read(2, 7), unknown(OnRegister::Write(7), 4)]));
}

#[test]
fn an_unfinished_search_reports_exhaustion() {
    let history = [returned(OnRegister::Write(1), 1, 2, 1), returned(OnRegister::Read, 3, 4, 1)];
    assert_eq!(check::<Register>(&history, 2), Verdict::Exhausted);
}

#[test]
fn a_violation_names_the_operation_that_no_order_explains() {
    let history = [
        unknown(OnRegister::Write(7), 1),
        returned(OnRegister::Write(1), 2, 3, 1),
        returned(OnRegister::Read, 4, 5, 2),
        returned(OnRegister::Read, 6, 7, 1),
    ];
    assert_eq!(check::<Register>(&history, BUDGET), Verdict::NotLinearizable { stuck_at: 2 });
}

//! Tests the checker for writes under overload on small histories.

use zraft_test_support::chaos::check::accounts::{self, Counts};
use zraft_test_support::chaos::check::{self, Outcome};
use zraft_test_support::chaos::history::{Answer, Call, History, Operation, Outcome as Ended, Workload};

const ACKNOWLEDGED: u64 = 1;
const NOT_APPLIED: u64 = 2;
const UNKNOWN: u64 = 3;

fn operation(call: Call, outcome: Ended) -> Operation {
    Operation { workload: Workload::Accounts, client: 0, process: 0, call, called_ns: 0, ended_ns: 0, outcome }
}

/// One write with each outcome, and a final state with these IDs.
fn ending_with(state: &[u64]) -> Vec<Operation> {
    let write = |id, outcome| operation(Call::Transfer { id, from: 0, to: 1, amount: 1 }, outcome);
    vec![
        write(ACKNOWLEDGED, Ended::Ok(Answer::Done)),
        write(NOT_APPLIED, Ended::Failed("too late".to_owned())),
        write(UNKNOWN, Ended::Unknown("no answer".to_owned())),
        operation(Call::ReadLedger, Ended::Ok(Answer::List(state.to_vec()))),
    ]
}

fn verdict(operations: &[Operation]) -> Outcome {
    let verdicts = check::check(&History { operations: operations.to_vec(), ..History::default() });
    verdicts.into_iter().find(|verdict| verdict.workload == "accounts").unwrap().outcome
}

#[test]
fn an_unknown_write_may_be_in_the_state_or_not() {
    for (state, unknown_applied) in [(&[ACKNOWLEDGED][..], 0), (&[ACKNOWLEDGED, UNKNOWN], 1)] {
        let counts = accounts::check(&Vec::from_iter(&ending_with(state)));
        assert_eq!(counts, Ok(Counts { acknowledged: 1, not_applied: 1, unknown: 1, unknown_applied, panics: 0 }));
    }
}

#[test]
fn a_state_that_contradicts_an_outcome_is_a_violation() {
    for (state, why) in [
        (&[][..], "is lost"),
        (&[ACKNOWLEDGED, ACKNOWLEDGED], "2 times"),
        (&[ACKNOWLEDGED, UNKNOWN, UNKNOWN], "2 times"),
        (&[ACKNOWLEDGED, NOT_APPLIED], "called not applied"),
        (&[ACKNOWLEDGED, 9], "nobody has sent"),
    ] {
        let verdict = verdict(&ending_with(state));
        assert!(matches!(&verdict, Outcome::Violation(found) if found.contains(why)), "{state:?}: {verdict:?}");
    }
}

#[test]
fn there_is_no_verdict_without_the_final_state() {
    let mut operations = ending_with(&[ACKNOWLEDGED]);
    operations.last_mut().unwrap().outcome = Ended::Failed("no leader".to_owned());
    assert!(matches!(verdict(&operations), Outcome::Unknown(_)));
}

#[test]
fn the_handle_must_work_again_after_the_bursts() {
    let mut operations = ending_with(&[ACKNOWLEDGED]);
    operations.push(operation(Call::WriteAfterBursts, Ended::Unknown("no answer".to_owned())));
    assert!(matches!(verdict(&operations), Outcome::Violation(_)));

    operations.push(operation(Call::WriteAfterBursts, Ended::Ok(Answer::Done)));
    assert!(matches!(verdict(&operations), Outcome::Valid { .. }));
}

#[test]
fn a_panic_must_fail_alone_and_leave_no_trace() {
    let crashed = || Ended::Failed(accounts::CRASHED.to_owned());
    let panic = || Call::PanicInCommand { id: 9 };
    for (state, last, why) in [
        (&[ACKNOWLEDGED, 9][..], operation(panic(), Ended::Unknown("no answer".to_owned())), "changed the state"),
        (&[ACKNOWLEDGED], operation(Call::PanicInQuery, Ended::Ok(Answer::Done)), "has succeeded"),
        (&[ACKNOWLEDGED], operation(Call::Transfer { id: 9, from: 0, to: 1, amount: 1 }, crashed()), "blamed"),
    ] {
        let verdict = verdict(&[ending_with(state), vec![last]].concat());
        assert!(matches!(&verdict, Outcome::Violation(found) if found.contains(why)), "{verdict:?}");
    }

    let operations = [ending_with(&[ACKNOWLEDGED]), vec![operation(panic(), crashed())]].concat();
    assert_eq!(accounts::check(&Vec::from_iter(&operations)).unwrap().panics, 1);
}

//! The faults of a guest and how they are classified.

use std::sync::Arc;

use super::*;
use crate::machine::Budget;
use crate::protocol::LogScope;
use crate::wasm::Meter;

fn apply_fault(word: &'static str) -> (GuestFault, String) {
    on_guest_thread(move || {
        let mut backend = hostile();
        backend.apply(&[command(1, "fine")]).unwrap();
        let fault = backend.apply(&[command(2, word)]).unwrap_err();
        // A call to the dead instance fails, instead of using its broken state.
        assert!(matches!(backend.query(at(2), b"fine"), Err(Fault::Host(_))));
        guest_fault(fault)
    })
}

fn guest_fault(fault: Fault) -> (GuestFault, String) {
    match fault {
        Fault::Guest { kind, message } => (kind, message),
        Fault::Host(message) => panic!("a fault of the host: {message}"),
    }
}

#[test]
fn a_panic_is_a_trap_with_the_panic_message() {
    let (kind, message) = apply_fault("panic");
    assert_eq!(kind, GuestFault::Trap);
    let (place, text) = message.split_once(": ").unwrap();
    assert!(place.contains("lib.rs:") && !place.contains(' ') && text == "told to panic", "{message}");
}

#[test]
fn an_exit_is_a_trap() {
    let (kind, message) = apply_fault("exit");
    assert_eq!(kind, GuestFault::Trap);
    assert!(message.contains("exit"), "{message}");
}

#[test]
fn an_endless_loop_runs_out_of_fuel() {
    assert_eq!(apply_fault("loop").0, GuestFault::OutOfFuel);
}

#[test]
fn exceeding_the_memory_budget_is_a_fault_even_if_the_guest_handles_allocation_errors() {
    for word in ["bomb", "try-bomb"] {
        let (kind, message) = apply_fault(word);
        assert_eq!(kind, GuestFault::OutOfMemory, "{word}: {message}");
        assert!(message.contains(&SMALL.memory_bytes.to_string()), "{message}");
    }
}

#[test]
fn recursing_without_end_overflows_the_guests_stack_and_not_the_hosts() {
    assert_eq!(apply_fault("recurse").0, GuestFault::StackOverflow);
}

#[test]
fn too_few_outcomes_break_the_contract() {
    let (kind, message) = apply_fault("short");
    assert_eq!(kind, GuestFault::BrokenContract);
    assert!(message.contains("0 outcomes for one command"), "{message}");
}

#[test]
fn a_broken_contract_appears_in_the_logs() {
    let meter = Arc::new(Meter::default());
    let factory = HOSTILE_BACKEND.factory(CLUSTER, SMALL).metered(Arc::clone(&meter));
    factory.init(at(0), b"").unwrap().apply(&[command(1, "short")]).unwrap_err();
    factory.init(at(0), b"chunk 0").unwrap().snapshot(at(0), 100, &mut |_| Ok(())).unwrap_err();

    for (scope, cause) in
        [(LogScope::Replicated, "0 outcomes for one command"), (LogScope::Local, "a chunk of 0 bytes")]
    {
        let records = meter.log(scope).read(None).records;
        assert!(records.iter().any(|record| record.text.contains(cause)), "{records:?}");
    }
}

#[test]
fn returning_too_much_breaks_the_contract() {
    let roomy = Budgets { memory_bytes: 256 << 20, apply_fuel: 1_000_000_000, ..SMALL };
    let mut backend = HOSTILE_BACKEND.factory(CLUSTER, roomy).init(at(0), b"").unwrap();
    let (kind, message) = guest_fault(backend.apply(&[command(1, "flood")]).unwrap_err());
    assert_eq!(kind, GuestFault::BrokenContract, "{message}");
}

/// The commands of a batch pool their allowances, so such a reply can have passed on another replica.
#[test]
fn a_relaxed_budget_lets_one_command_return_as_much_as_a_batch() {
    let roomy = Budgets { memory_bytes: 256 << 20, apply_fuel: 1_000_000_000, ..SMALL };
    let mut backend = HOSTILE_BACKEND.factory(CLUSTER, roomy).init(at(0), b"").unwrap();
    backend.set_budget(Budget::Relaxed);
    assert_eq!(backend.apply(&[command(1, "flood")]).unwrap().len(), 1);
}

#[test]
fn snapshot_chunks_must_have_a_valid_size() {
    for (config, expected) in [("chunk 0", "of 0 bytes"), ("chunk 101", "of 101 bytes")] {
        let factory = HOSTILE_BACKEND.factory(CLUSTER, SMALL);
        let mut backend = factory.init(at(0), config.as_bytes()).unwrap();
        let failed = backend.snapshot(at(0), 100, &mut |_| Ok(()));
        let Err(crate::machine::SnapshotError::Fault(fault)) = failed else { panic!("{failed:?}") };
        let (kind, message) = guest_fault(fault);
        assert_eq!(kind, GuestFault::BrokenContract);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn other_calls_fault_like_apply() {
    let panicked = |fault| assert_eq!(guest_fault(fault).0, GuestFault::Trap);
    panicked(hostile().query(at(1), b"panic").unwrap_err());
    panicked(hostile().expire_session(at(1), 3).unwrap_err());
}

#[test]
fn the_commands_of_a_batch_share_their_fuel() {
    // Together the commands use more fuel than one command's budget, so this shows that their budgets add up.
    let frugal = Budgets { apply_fuel: 300_000, ..SMALL };
    let mut backend = KV_BACKEND.factory(CLUSTER, frugal).init(at(0), b"").unwrap();
    let batch: Vec<BackendCommand> = (1..500).map(|index| command(index, "garbage")).collect();
    assert_eq!(backend.apply(&batch).unwrap().len(), batch.len());
}

#[test]
fn budgets_are_those_of_the_cluster() {
    let with = |budgets| HOSTILE_BACKEND.factory(CLUSTER, budgets).init(at(0), b"").unwrap();
    let mut backend = with(Budgets { apply_fuel: 10, ..SMALL });
    assert_eq!(guest_fault(backend.apply(&[command(1, "fine")]).unwrap_err()).0, GuestFault::OutOfFuel);

    let mut backend = with(Budgets { memory_bytes: 64 << 20, apply_fuel: 1_000_000_000, ..SMALL });
    let (kind, message) = guest_fault(backend.apply(&[command(1, "bomb")]).unwrap_err());
    assert_eq!(kind, GuestFault::OutOfMemory);
    assert!(message.contains(&(64u64 << 20).to_string()), "{message}");
}

#[test]
fn relaxed_and_unlimited_budgets_exceed_the_configured_one() {
    let with = |budgets| HOSTILE_BACKEND.factory(CLUSTER, budgets).init(at(0), b"").unwrap();
    let run = |apply_fuel, budget| {
        let mut backend = with(Budgets { apply_fuel, ..SMALL });
        backend.set_level(crate::feature_level::FeatureLevel::NEWEST);
        backend.set_budget(budget);
        backend.apply(&[command(1, "fine")])
    };
    let enough = (0..40).map(|power| 1u64 << power).find(|fuel| run(*fuel, Budget::Configured).is_ok()).unwrap();
    assert_eq!(guest_fault(run(enough / 4, Budget::Configured).unwrap_err()).0, GuestFault::OutOfFuel);
    assert!(run(enough / 4, Budget::Relaxed).is_ok());
    assert_eq!(guest_fault(run(enough / 40, Budget::Relaxed).unwrap_err()).0, GuestFault::OutOfFuel);
    assert!(run(1, Budget::Unlimited).is_ok());

    let mut backend = with(Budgets { apply_fuel: 1_000_000_000, ..SMALL });
    backend.set_budget(Budget::Relaxed);
    let (kind, message) = guest_fault(backend.apply(&[command(1, "bomb")]).unwrap_err());
    assert_eq!(kind, GuestFault::OutOfMemory);
    assert!(message.contains(&(4 * SMALL.memory_bytes).to_string()), "{message}");
}

#[test]
fn a_start_beyond_the_memory_budget_is_the_guests_fault() {
    let tiny = Budgets { memory_bytes: 64 << 10, ..SMALL };
    let failed = HOSTILE_BACKEND.factory(CLUSTER, tiny).init(at(0), b"").err();
    let Some(StartError::Fault(fault)) = failed else { panic!("{failed:?}") };
    assert_eq!(guest_fault(fault).0, GuestFault::OutOfMemory);
}

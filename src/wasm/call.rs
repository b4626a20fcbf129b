//! Prepares a call into a guest, and classifies its failure. Fault messages are replicated, so they must not change.

use wasmtime::{Store, Trap};

use super::host_state::HostState;
use super::limits::GrowthDenied;
use super::wasi::Forbidden;
use crate::machine::{Fault, GuestFault, Moment};

/// Maximum length of a fault message, in bytes. The message is written to the log and sent to a client.
const MAX_FAULT_MESSAGE_BYTES: usize = 1024;

/// Begins a call with this much fuel. The guest can pass at most `return_bytes` to the host at a time.
pub(super) fn prepare(store: &mut Store<HostState>, name: &'static str, at: Moment, fuel: u64, return_bytes: usize) {
    store.data_mut().begin(name, at);
    store.set_fuel(fuel).expect("the engine counts fuel");
    store.set_hostcall_fuel(return_bytes);
}

/// Classifies the failure of a call. `otherwise` handles errors that are neither traps nor denied growth.
pub(super) fn fault(
    store: &mut Store<HostState>,
    error: &wasmtime::Error,
    otherwise: impl FnOnce(String) -> Fault,
) -> Fault {
    let guest = store.data_mut();
    let stderr_tail = guest.take_stderr_tail();
    let denial = guest.limits.denial();
    guest.end();
    let mut by_guest = |kind, what: String| {
        guest.report_failure(&what);
        Fault::Guest { kind, message: shorten(explain(what, &stderr_tail)) }
    };
    if let Some(denial) = denial {
        let message = error.root_cause().to_string();
        return match denial {
            GrowthDenied::Budget => by_guest(GuestFault::OutOfMemory, message),
            GrowthDenied::Component => by_guest(GuestFault::Trap, message),
            GrowthDenied::Host => Fault::Host(message),
        };
    }
    if let Some(Forbidden(message)) = error.downcast_ref() {
        return by_guest(GuestFault::Trap, message.clone());
    }
    match error.downcast_ref::<Trap>() {
        Some(Trap::OutOfFuel) => by_guest(GuestFault::OutOfFuel, "it used up its fuel".to_owned()),
        Some(Trap::StackOverflow) => by_guest(GuestFault::StackOverflow, "it recursed too deeply".to_owned()),
        Some(trap) => by_guest(GuestFault::Trap, trap.to_string()),
        None => otherwise(shorten(format!("{error:#}"))),
    }
}

pub(super) fn broken(message: String) -> Fault {
    Fault::Guest { kind: GuestFault::BrokenContract, message: shorten(message) }
}

/// Appends the guest's standard error, because a panic message says more than the trap that follows it.
fn explain(what: String, stderr_tail: &[String]) -> String {
    if stderr_tail.is_empty() { what } else { format!("{what}: {}", stderr_tail.join(" ")) }
}

fn shorten(mut message: String) -> String {
    if message.len() > MAX_FAULT_MESSAGE_BYTES {
        message.truncate(message.floor_char_boundary(MAX_FAULT_MESSAGE_BYTES));
    }
    message
}

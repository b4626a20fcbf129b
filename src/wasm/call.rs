//! Prepares a call into a guest, and classifies its failure. Fault messages are replicated, so they must not change.

use wasmtime::{Store, Trap};

use super::host_state::HostState;
use super::limits::GrowthDenied;
use super::traps::frozen_text;
use super::wasi::Forbidden;
use crate::machine::{Fault, GuestFault, Moment};
use crate::util::text::shorten;

/// Maximum length of a fault message, in bytes. The message is written to the log and sent to a client.
pub(super) const MAX_FAULT_MESSAGE_BYTES: usize = 1024;

/// Begins a call with this much fuel. The guest can pass at most `return_bytes` to the host at a time.
pub(super) fn prepare(store: &mut Store<HostState>, name: &'static str, at: Moment, fuel: u64, return_bytes: usize) {
    store.data_mut().begin(name, at);
    store.data_mut().set_fuel_budget(fuel);
    store.set_fuel(fuel).expect("the engine counts fuel");
    store.set_hostcall_fuel(return_bytes);
}

/// Ends a call that has failed, and classifies the failure. `otherwise` handles errors that are neither traps nor
/// denied growth.
pub(super) fn fault(
    store: &mut Store<HostState>,
    error: &wasmtime::Error,
    otherwise: impl FnOnce(String) -> Fault,
) -> Fault {
    fault_and_cause(store, error, otherwise).0
}

/// Like [`fault`], and also returns the cause of a guest's fault, as the logs show it.
pub(super) fn fault_and_cause(
    store: &mut Store<HostState>,
    error: &wasmtime::Error,
    otherwise: impl FnOnce(String) -> Fault,
) -> (Fault, Option<String>) {
    let guest = store.data_mut();
    let stderr_tail = guest.take_stderr_tail();
    let (fault, stderr_tail) = match classify(guest, error) {
        Some(fault) => (fault, stderr_tail),
        None => (otherwise(bounded(&format!("{error:#}"))), Vec::new()),
    };
    let Fault::Guest { kind, message: what } = fault else {
        guest.end();
        return (fault, None);
    };
    let cause = bounded(&match kind {
        GuestFault::Trap => cause_of_trap(guest, error, &what, &stderr_tail),
        GuestFault::OutOfFuel => {
            let (call, fuel) = guest.fuel_budget();
            lack_of_fuel(call, fuel)
        }
        _ => what.clone(),
    });
    guest.fail(kind, cause.clone());
    (Fault::Guest { kind, message: bounded(&explain(what, &stderr_tail)) }, Some(cause))
}

/// Returns the fault for a trap or a denied growth.
fn classify(guest: &mut HostState, error: &wasmtime::Error) -> Option<Fault> {
    let by_guest = |kind, message| Some(Fault::Guest { kind, message });
    if let Some(denial) = guest.limits.denial() {
        let message = error.root_cause().to_string();
        return match denial {
            GrowthDenied::Budget => by_guest(GuestFault::OutOfMemory, message),
            GrowthDenied::Component => by_guest(GuestFault::Trap, message),
            GrowthDenied::Host => Some(Fault::Host(message)),
        };
    }
    if let Some(Forbidden(message)) = error.downcast_ref() {
        return by_guest(GuestFault::Trap, message.clone());
    }
    match error.downcast_ref::<Trap>()? {
        Trap::OutOfFuel => by_guest(GuestFault::OutOfFuel, "it used up its fuel".to_owned()),
        Trap::StackOverflow => by_guest(GuestFault::StackOverflow, "it recursed too deeply".to_owned()),
        trap => by_guest(GuestFault::Trap, frozen_text(*trap).map_or_else(|| trap.to_string(), str::to_owned)),
    }
}

/// Whether a call failed because the guest passed more bytes to the host than it may. Wasmtime does not export the
/// error's type.
pub(super) fn exceeds_transfer_limit(error: &wasmtime::Error) -> bool {
    error.root_cause().to_string().ends_with("fuel allocated for hostcalls has been exhausted")
}

/// Whether another engine might end the same call with another message, or not at all.
pub(super) fn depends_on_engine(kind: GuestFault, error: &wasmtime::Error) -> bool {
    match kind {
        GuestFault::OutOfFuel | GuestFault::StackOverflow | GuestFault::BrokenContract => true,
        GuestFault::Trap => error.downcast_ref().is_some_and(|trap| frozen_text(*trap).is_none()),
        GuestFault::OutOfMemory => false,
    }
}

/// A language's runtime writes the cause to standard error, and then traps or exits. Those lines become the cause, and
/// are not logged separately.
fn cause_of_trap(guest: &mut HostState, error: &wasmtime::Error, what: &str, stderr_tail: &[String]) -> String {
    if let Some(panic) = guest.take_panic() {
        return panic;
    }
    let is_deliberate = matches!(error.downcast_ref(), Some(Trap::UnreachableCodeReached));
    let what = what.strip_prefix("wasm trap: ").unwrap_or(what);
    guest.remove_stderr_tail(stderr_tail.len());
    match stderr_tail.join(" ") {
        said if said.is_empty() => what.to_owned(),
        said if is_deliberate => said,
        said => format!("{said} ({what})"),
    }
}

/// The cause of a call that has run out of this much fuel.
pub(super) fn lack_of_fuel(call: &str, fuel: u64) -> String {
    let budget = match call {
        "apply" | "due" | "next" => "apply",
        "query" | "version" => "query",
        _ => "chunk",
    };
    format!("it used up its {fuel} units of fuel; `zraft settings PEER --{budget}-fuel N` raises the limit")
}

pub(super) fn broken(message: String) -> Fault {
    Fault::Guest { kind: GuestFault::BrokenContract, message: bounded(&message) }
}

/// Appends the guest's standard error, because a panic message says more than the trap that follows it.
fn explain(what: String, stderr_tail: &[String]) -> String {
    if stderr_tail.is_empty() { what } else { format!("{what}: {}", stderr_tail.join(" ")) }
}

fn bounded(message: &str) -> String {
    shorten(message, MAX_FAULT_MESSAGE_BYTES).to_owned()
}

//! Runs a service's code when the node loads it, which is outside any cluster and any call.

use std::thread;

use wasmtime::Store;
use wasmtime::component::Instance;

use super::template::Template;
use super::transfer;
use crate::machine::{Fault, Moment};
use crate::types::ClusterId;
use crate::wasm::call::{broken, fault, prepare};
use crate::wasm::config::GUEST_THREAD_STACK_BYTES;
use crate::wasm::host_state::HostState;
use crate::wasm::limits::{CALL_MEMORY_BYTES, InstanceLimits};
use crate::wasm::watchdog::Watchdog;

/// The fuel for loading a script, and for `describe`. It belongs to no cluster, so it cannot be a setting.
pub(super) const LOADING_FUEL: u64 = 10_000_000_000;

/// Starts an instance and calls it, on a thread whose stack is large enough for guests.
pub(super) fn run<R: Send>(
    template: &Template,
    watchdog: &Watchdog,
    name: &'static str,
    call: impl FnOnce(&mut Store<HostState>, &Instance) -> wasmtime::Result<R> + Send,
) -> Result<R, Fault> {
    let run = || {
        let mut state = HostState::new(ClusterId(0), InstanceLimits::new(CALL_MEMORY_BYTES), watchdog.watch());
        state.charges_for_wasi = true;
        let mut store = template.new_store(state);
        prepare(&mut store, name, Moment::default(), LOADING_FUEL, transfer::USUAL_BYTES);
        let instance = template.instantiate(&mut store).map_err(|error| fault(&mut store, &error, Fault::Host))?;
        call(&mut store, &instance).map_err(|error| fault(&mut store, &error, broken))
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(GUEST_THREAD_STACK_BYTES).spawn_scoped(scope, run);
        let thread = thread.map_err(|error| Fault::Host(error.to_string()))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

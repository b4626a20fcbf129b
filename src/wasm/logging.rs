//! The function `log`, which services have in their context, and backends in the optional `zraft:backend/logging`.

use wasmtime::StoreContextMut;
use wasmtime::component::LinkerInstance;

use super::host_state::HostState;
use super::output::LogLevel;
use super::wasi::charge;
use super::world::is_of_contract;

/// Fuel for a call of `log`, and for each byte of its message. Changing them requires a new feature level.
const LOG_CALL_FUEL: u64 = 4_000;
const LOGGED_BYTE_FUEL: u64 = 10;

/// Whether an import is a compatible version of the backends' interface.
pub(super) fn is_provided(interface: &str) -> bool {
    is_of_contract(interface, "zraft:backend/logging")
}

/// Links a function of the interface. Returns false if there is no such function.
pub(super) fn define(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    if function != "log" {
        return Ok(false);
    }
    let log = |mut context: StoreContextMut<'_, HostState>, (level, message): (LogLevel, String)| {
        charge(&mut context, LOG_CALL_FUEL + LOGGED_BYTE_FUEL * message.len() as u64)?;
        context.data_mut().log(level, &message);
        Ok(())
    };
    linker.func_wrap(function, log).map(|()| true)
}

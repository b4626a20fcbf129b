//! The optional import `zraft:backend/events`.

use wasmtime::StoreContextMut;
use wasmtime::component::LinkerInstance;

use super::host_state::HostState;
use super::wasi::{Forbidden, charge};
use super::world::is_of_contract;

/// Fuel for a call of the interface, and for each byte of an event. Changing them requires a new feature level.
const EMIT_CALL_FUEL: u64 = 1_000;
const EMITTED_BYTE_FUEL: u64 = 10;

/// Whether an import is a compatible version of the interface.
pub(super) fn is_provided(interface: &str) -> bool {
    is_of_contract(interface, "zraft:backend/events")
}

/// Links a function of the interface. Returns false if there is no such function.
pub(super) fn define(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    let emit = |mut context: StoreContextMut<'_, HostState>, (index, stream, data): (u64, String, Vec<u8>)| {
        charge(&mut context, EMIT_CALL_FUEL + EMITTED_BYTE_FUEL * (stream.len() + data.len()) as u64)?;
        Ok(context.data_mut().emitter.emit(index, &stream, data.into()).map_err(Forbidden)?)
    };
    let keep = |mut context: StoreContextMut<'_, HostState>, (index,): (u64,)| {
        charge(&mut context, EMIT_CALL_FUEL)?;
        if let Some(meter) = &context.data().meter {
            meter.record_keep();
        }
        Ok(context.data_mut().emitter.keep(index).map_err(Forbidden)?)
    };
    match function {
        "emit" => linker.func_wrap(function, emit)?,
        "keep" => linker.func_wrap(function, keep)?,
        _ => return Ok(false),
    }
    Ok(true)
}

//! The optional import `zraft:backend/context`, which tells a backend who has sent the current command or query.

use wasmtime::StoreContextMut;
use wasmtime::component::LinkerInstance;

use super::host_state::HostState;
use super::service::host::WitCallerKind;
use super::wasi::charge;
use super::world::is_of_contract;

/// Fuel for a call. Changing it requires a new feature level.
const CALLER_FUEL: u64 = 400;

/// Whether an import is a compatible version of the interface.
pub(super) fn is_provided(interface: &str) -> bool {
    is_of_contract(interface, "zraft:backend/context")
}

/// Links a function of the interface. Returns false if there is no such function.
pub(super) fn define(linker: &mut LinkerInstance<'_, HostState>, function: &str) -> wasmtime::Result<bool> {
    match function {
        "caller" => linker.func_wrap(function, |mut context: StoreContextMut<'_, HostState>, (): ()| {
            charge(&mut context, CALLER_FUEL)?;
            Ok((WitCallerKind::from(context.data().caller.kind()),))
        })?,
        "user" => linker.func_wrap(function, |mut context: StoreContextMut<'_, HostState>, (): ()| {
            charge(&mut context, CALLER_FUEL)?;
            Ok((context.data().caller.user().map(str::to_owned),))
        })?,
        _ => return Ok(false),
    }
    Ok(true)
}

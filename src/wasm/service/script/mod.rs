//! Services that consist of an interpreter and a script, as defined in `wit/script.wit`.
//!
//! The script is loaded once, in an instance that is then dropped. All other instances start with a copy-on-write
//! mapping of that instance's memory, whether or not they are rolled back later. So loading costs no call any fuel, and
//! a rollback copies only the pages that calls have written.

mod load;
mod section;

use wasmtime::component::{Component, ComponentExportIndex, ComponentType, Instance, Lift, WasmList};
use wasmtime::{OutOfMemory, Store, Trap};

use super::exported::ExportedInterface;
use super::rollback::{SharedMemory, WASM_PAGE_BYTES};
use super::transfer;
use crate::interface::{Function, Value, encode_arguments};
use crate::protocol::MAX_REPLY_BYTES;
use crate::service::StoreError;
use crate::wasm::error::ComponentError;
use crate::wasm::host_state::HostState;
use crate::wasm::limits::CALL_MEMORY_BYTES;
use crate::wasm::wasi::Forbidden;
use crate::wasm::world::INTERPRETER;

pub(in crate::wasm) use section::split_script;
pub use section::with_script;

/// A script that has been loaded.
pub(super) struct Script {
    exports: Exports,
    memory: SharedMemory,
    pub(super) has_events: bool,
    pub(super) has_migration: bool,
}

struct Exports {
    load: ComponentExportIndex,
    memory: ComponentExportIndex,
    call: ComponentExportIndex,
}

/// `interpreter.offer`
#[derive(ComponentType, Lift)]
#[component(record)]
struct Offer {
    functions: String,
    #[component(name = "has-events")]
    has_events: bool,
    #[component(name = "has-migration")]
    has_migration: bool,
}

impl Script {
    /// Gives a new instance the memory that loading has left.
    pub(super) fn resume(&self, store: &mut Store<HostState>, instance: &Instance) -> wasmtime::Result<()> {
        let memory = self.exports.memory(store, instance, self.memory.size_bytes() / WASM_PAGE_BYTES)?;
        // Without its type, so that it does not pass for a trap of the guest.
        self.memory
            .map_over(&memory, store)
            .map_err(|error| wasmtime::format_err!("cannot map a script's memory: {error}"))
    }

    /// Calls a function. The inner error is the reason to refuse its result.
    pub(super) fn call(
        &self,
        store: &mut Store<HostState>,
        instance: &Instance,
        (name, function): (&str, &Function),
        arguments: &[Value],
    ) -> wasmtime::Result<Result<Option<Value>, String>> {
        let call = instance.get_typed_func::<(&str, &[u8]), (Vec<u8>,)>(&mut *store, self.exports.call)?;
        let (result,) = call.call(store, (name, &encode_arguments(arguments)))?;
        if result.len() > MAX_REPLY_BYTES {
            return Ok(Err(transfer::too_large()));
        }
        Ok(function.decode_result(&result).map_err(|error| format!("its result is invalid: {error}")))
    }
}

impl Exports {
    fn of(component: &Component) -> Result<Self, ComponentError> {
        let missing = || ComponentError::MissingExports { missing: vec![INTERPRETER.to_owned()], found: Vec::new() };
        let index = component.get_export_index(None, INTERPRETER).ok_or_else(missing)?;
        let found = ExportedInterface { component, name: INTERPRETER, index };
        Ok(Self {
            load: found.function::<(&str,), (Offer,)>("load")?,
            memory: found.function::<(u32,), (WasmList<u8>,)>("memory")?,
            call: found.function::<(&str, &[u8]), (Vec<u8>,)>("call")?,
        })
    }

    /// Returns the instance's whole memory, after growing it to `pages`.
    fn memory(
        &self,
        store: &mut Store<HostState>,
        instance: &Instance,
        pages: usize,
    ) -> wasmtime::Result<WasmList<u8>> {
        let memory = instance.get_typed_func::<(u32,), (WasmList<u8>,)>(&mut *store, self.memory)?;
        let (transfer_bytes, has_called_host) = (store.hostcall_fuel(), store.data().has_called_host);
        // The bytes stay where they are.
        store.set_hostcall_fuel(CALL_MEMORY_BYTES as usize);
        let returned = memory.call(&mut *store, (pages as u32,));
        store.set_hostcall_fuel(transfer_bytes);
        let size_bytes = store.data().limits.memory_bytes() as usize;
        let is_whole =
            |list: &WasmList<u8>| list.len() == size_bytes && (pages == 0 || size_bytes == pages * WASM_PAGE_BYTES);
        let is_undisturbed = store.data().has_called_host == has_called_host;
        match returned {
            Ok((memory,)) if is_whole(&memory) && size_bytes > 0 && is_undisturbed => Ok(memory),
            Err(error) if error.is::<Trap>() || error.is::<StoreError>() || error.is::<OutOfMemory>() => Err(error),
            // Any other error in the start of an instance would count as a fault of this node.
            _ => Err(Forbidden("the interpreter has not just returned its whole memory".to_owned()).into()),
        }
    }
}

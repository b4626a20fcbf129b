//! Calls the functions that `instrument::image_hooks` has added to a backend.

use wasmtime::component::{ComponentExportIndex, ComponentNamedList, Instance, Lift, Lower, ResourceType, WasmList};
use wasmtime::{Result, Store, ensure, format_err};

use super::pages::WASM_PAGE_BYTES;
use crate::wasm::guest_bytes;
use crate::wasm::host_state::HostState;
use crate::wasm::instrument::image_hooks::{GROW, LOAD_GLOBALS, STORE_GLOBALS, TYPE, WHOLE_MEMORY, name_for};

/// The hooks of an instance. They use none of its fuel, and its limit on handles does not apply to them.
pub(super) struct Hooks<'a> {
    pub(super) store: &'a mut Store<HostState>,
    instance: Instance,
    prefix: &'a str,
    /// The limits that apply again when this is dropped.
    fuel: u64,
    pub(super) max_handles: usize,
}

impl<'a> Hooks<'a> {
    pub(super) fn new(store: &'a mut Store<HostState>, instance: Instance, prefix: &'a str) -> Self {
        let fuel = store.get_fuel().expect("the engine counts fuel");
        let max_handles = store.max_component_handles();
        store.set_fuel(u64::MAX).expect("the engine counts fuel");
        store.set_max_component_handles(usize::MAX);
        // Each call of the guest sets this anew.
        store.set_hostcall_fuel(usize::MAX);
        Self { store, instance, prefix, fuel, max_handles }
    }

    /// The whole memory. It is empty if it has 4 GiB.
    pub(super) fn memory(&mut self) -> Result<&mut [u8]> {
        let list: WasmList<u8> = self.call_with(WHOLE_MEMORY, ())?;
        Ok(guest_bytes::as_mut_slice(&list, self.store))
    }

    /// Grows the memory as the guest would, so the limiter decides.
    pub(super) fn grow_by(&mut self, bytes: usize) -> Result<()> {
        self.call(GROW, (bytes / WASM_PAGE_BYTES) as u32).map(drop)
    }

    /// Reads the globals. They pass through the first page of the memory, which is then put back.
    pub(super) fn globals(&mut self) -> Result<Vec<u8>> {
        let first_page = self.memory()?[..WASM_PAGE_BYTES].to_vec();
        let size_bytes = self.call(STORE_GLOBALS, 0)? as usize;
        // A global writes only its own bytes, and the padding must not show what the memory has there.
        self.memory()?[..size_bytes].fill(0);
        self.call(STORE_GLOBALS, 0)?;

        let mut globals = first_page[..size_bytes].to_vec();
        self.memory()?[..size_bytes].swap_with_slice(&mut globals);
        Ok(globals)
    }

    /// Sets the globals, and overwrites the start of the memory.
    pub(super) fn set_globals(&mut self, globals: &[u8]) -> Result<()> {
        let size_bytes = self.call(STORE_GLOBALS, 0)? as usize;
        ensure!(globals.len() == size_bytes, "it has {} bytes of globals instead of {size_bytes}", globals.len());
        self.memory()?[..globals.len()].copy_from_slice(globals);
        self.call(LOAD_GLOBALS, 0).map(drop)
    }

    /// The resource type with this position among the hooks.
    pub(super) fn resource_type(&mut self, position: usize) -> Option<ResourceType> {
        let index = self.find(&name_for(TYPE, position))?;
        self.instance.get_resource(&mut *self.store, index)
    }

    pub(super) fn has(&mut self, name: &str) -> bool {
        self.find(name).is_some()
    }

    pub(super) fn call(&mut self, name: &str, argument: u32) -> Result<u32> {
        self.call_with(name, (argument,))
    }

    pub(super) fn call_with<P, R>(&mut self, name: &str, parameters: P) -> Result<R>
    where
        P: ComponentNamedList + Lower,
        R: Lift + 'static,
    {
        let index = self.find(name).ok_or_else(|| format_err!("the hook {name} is missing"))?;
        let hook = self.instance.get_typed_func::<P, (R,)>(&mut *self.store, index)?;
        Ok(hook.call(&mut *self.store, parameters)?.0)
    }

    fn find(&mut self, name: &str) -> Option<ComponentExportIndex> {
        self.instance.get_export_index(&mut *self.store, None, &format!("{}{name}", self.prefix))
    }
}

impl Drop for Hooks<'_> {
    fn drop(&mut self) {
        self.store.set_fuel(self.fuel).expect("the engine counts fuel");
        self.store.set_max_component_handles(self.max_handles);
    }
}

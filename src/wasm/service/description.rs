//! Reads the description of a service, and calls the other functions of `zraft:service/description`.

use std::thread;

use bytes::Bytes;
use wasmtime::Store;
use wasmtime::component::{ComponentExportIndex, Instance, InstancePre};

use super::{CALL_MEMORY_BYTES, transfer};
use crate::description::Description;
use crate::machine::{Fault, Moment};
use crate::service::Returned;
use crate::types::ClusterId;
use crate::wasm::call::{broken, fault, prepare};
use crate::wasm::config::GUEST_THREAD_STACK_BYTES;
use crate::wasm::error::ComponentError;
use crate::wasm::host_state::HostState;
use crate::wasm::limits::{InstanceLimits, MAX_HANDLES};
use crate::wasm::watchdog::Watchdog;

/// The fuel for `describe`. It belongs to no cluster, so it cannot be a setting.
const DESCRIBE_FUEL: u64 = 10_000_000_000;

/// The parameters of `convert` and of `index-keys`.
pub(super) type ConvertParams<'a> = (&'a str, &'a [&'a [u8]]);
pub(super) type IndexKeysParams<'a> = (&'a str, &'a [(&'a [u8], &'a [u8])]);

/// The locations of the functions in the component.
#[derive(Clone)]
pub(super) struct DescriptionExports {
    pub(super) describe: ComponentExportIndex,
    pub(super) convert: ComponentExportIndex,
    pub(super) index_keys: ComponentExportIndex,
}

impl DescriptionExports {
    /// Calls `describe`, on a thread whose stack is large enough for guests.
    pub(super) fn read(
        &self,
        pre: &InstancePre<HostState>,
        watchdog: &Watchdog,
    ) -> Result<Description, ComponentError> {
        let described = thread::scope(|scope| {
            let thread = thread::Builder::new().stack_size(GUEST_THREAD_STACK_BYTES);
            let thread = thread.spawn_scoped(scope, || self.describe(pre, watchdog));
            let thread = thread.map_err(|error| Fault::Host(error.to_string()))?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        let json = described.map_err(|fault| match fault {
            Fault::Guest { message, .. } => ComponentError::Description(format!("`describe` has failed: {message}")),
            Fault::Host(reason) => ComponentError::Host(reason),
        })?;
        Description::parse(&json).map_err(|error| ComponentError::Description(error.to_string()))
    }

    fn describe(&self, pre: &InstancePre<HostState>, watchdog: &Watchdog) -> Result<String, Fault> {
        let mut state = HostState::new(ClusterId(0), InstanceLimits::new(CALL_MEMORY_BYTES), watchdog.watch());
        state.charges_for_wasi = true;
        let mut store = Store::new(pre.engine(), state);
        store.limiter(|state| &mut state.limits);
        store.set_max_component_handles(MAX_HANDLES);
        prepare(&mut store, "describe", Moment::default(), DESCRIBE_FUEL, transfer::USUAL_BYTES);
        let instance = pre.instantiate(&mut store).map_err(|error| fault(&mut store, &error, Fault::Host))?;
        let describe = instance.get_typed_func::<(), (String,)>(&mut store, &self.describe);
        let described = describe.and_then(|describe| describe.call(&mut store, ()));
        Ok(described.map_err(|error| fault(&mut store, &error, broken))?.0)
    }

    pub(super) fn convert(
        &self,
        store: &mut Store<HostState>,
        instance: &Instance,
        params: ConvertParams<'_>,
    ) -> wasmtime::Result<Returned> {
        let convert = instance.get_typed_func::<ConvertParams<'_>, (Vec<Vec<u8>>,)>(&mut *store, &self.convert)?;
        Ok(Returned::Rows(shared(convert.call(store, params)?.0)))
    }

    pub(super) fn index_keys(
        &self,
        store: &mut Store<HostState>,
        instance: &Instance,
        params: IndexKeysParams<'_>,
    ) -> wasmtime::Result<Returned> {
        let keys =
            instance.get_typed_func::<IndexKeysParams<'_>, (Vec<Vec<Vec<u8>>>,)>(&mut *store, &self.index_keys)?;
        Ok(Returned::Keys(keys.call(store, params)?.0.into_iter().map(shared).collect()))
    }
}

fn shared(list: Vec<Vec<u8>>) -> Vec<Bytes> {
    list.into_iter().map(Bytes::from).collect()
}

//! What the instances of a service are created from.

use std::sync::Arc;

use wasmtime::Store;
use wasmtime::component::{Instance, InstancePre};

use super::script::Script;
use crate::wasm::host_state::HostState;
use crate::wasm::limits::MAX_HANDLES;

#[derive(Clone)]
pub(super) struct Template {
    pub(super) pre: InstancePre<HostState>,
    /// The loaded script, if the component is an interpreter.
    pub(super) script: Option<Arc<Script>>,
}

impl Template {
    pub(super) fn new_store(&self, state: HostState) -> Store<HostState> {
        let mut store = Store::new(self.pre.engine(), state);
        store.limiter(|state| &mut state.limits);
        store.set_max_component_handles(MAX_HANDLES);
        store
    }

    pub(super) fn instantiate(&self, store: &mut Store<HostState>) -> wasmtime::Result<Instance> {
        let instance = self.pre.instantiate(&mut *store)?;
        if let Some(script) = &self.script {
            script.resume(store, &instance)?;
        }
        Ok(instance)
    }
}

//! Reads the description of a service, and calls the other functions of `zraft:service/description`.

use bytes::Bytes;
use wasmtime::Store;
use wasmtime::component::{ComponentExportIndex, Instance};

use super::outside_calls;
use super::template::Template;
use crate::description::Description;
use crate::machine::Fault;
use crate::service::Returned;
use crate::wasm::error::ComponentError;
use crate::wasm::host_state::HostState;
use crate::wasm::watchdog::Watchdog;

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
    pub(super) fn read(&self, template: &Template, watchdog: &Watchdog) -> Result<Description, ComponentError> {
        let described = outside_calls::run(template, watchdog, "describe", |store, instance| {
            instance.get_typed_func::<(), (String,)>(&mut *store, &self.describe)?.call(store, ())
        });
        let (json,) = described.map_err(|fault| match fault {
            Fault::Guest { message, .. } => ComponentError::Description(format!("`describe` has failed: {message}")),
            Fault::Host(reason) => ComponentError::Host(reason),
        })?;
        Description::parse(&json).map_err(|error| ComponentError::Description(error.to_string()))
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

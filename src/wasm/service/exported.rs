//! Finds the functions of the contract among a component's exports.

use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, ComponentExportIndex, ComponentNamedList, Lift, Lower};

use crate::wasm::checks::check_type;
use crate::wasm::error::ComponentError;

/// An exported interface of the contract.
pub(super) struct ExportedInterface<'a> {
    pub(super) component: &'a Component,
    pub(super) name: &'a str,
    pub(super) index: ComponentExportIndex,
}

impl ExportedInterface<'_> {
    /// Finds a function of the interface and checks its type.
    pub(super) fn function<Params, Return>(&self, function: &str) -> Result<ComponentExportIndex, ComponentError>
    where
        Params: ComponentNamedList + Lower,
        Return: ComponentNamedList + Lift,
    {
        let Self { component, name, index } = self;
        let full_name = format!("{name} {function}");
        let found = component.get_export(Some(index), function);
        let Some((ComponentItem::ComponentFunc(ty), index)) = found else {
            return Err(ComponentError::MissingExports { missing: vec![full_name], found: Vec::new() });
        };
        let checked = check_type::<Params, Return>(&ty, &component.component_type());
        checked.map_err(|error| ComponentError::WrongType(format!("{full_name}: {error:#}")))?;
        Ok(index)
    }
}

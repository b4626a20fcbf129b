//! Checks of a compiled component that apply to both backends and services.

use wasmtime::Engine;
use wasmtime::component::types::{self, ComponentFunc, ComponentItem};
use wasmtime::component::{Component, ComponentExportIndex, ComponentNamedList, Lift, Lower};

use super::error::ComponentError;
use super::instrument::image_hooks;
use super::limits::{MAX_MEMORIES, MAX_TABLES};

/// An instantiation of [`check_type`].
pub(super) type TypeCheck = fn(&ComponentFunc, &types::Component) -> wasmtime::Result<()>;

/// Checks that a function of `component` has these parameter and result types.
pub(super) fn check_type<Params, Return>(function: &ComponentFunc, component: &types::Component) -> wasmtime::Result<()>
where
    Params: ComponentNamedList + Lower,
    Return: ComponentNamedList + Lift,
{
    function.typecheck::<Params, Return>(&component.instance_type())
}

/// Finds a function of an optional interface, and checks its type. Returns `None` if the component exports neither that
/// version of the interface nor a compatible one.
pub(super) fn optional_function(
    component: &Component,
    interface: &str,
    name: &str,
    check: TypeCheck,
) -> Result<Option<ComponentExportIndex>, ComponentError> {
    let Some(exported) = component.get_export_index(None, interface) else { return Ok(None) };
    let Some((ComponentItem::ComponentFunc(function), index)) = component.get_export(Some(&exported), name) else {
        return Err(ComponentError::MissingExports { missing: vec![format!("{interface} {name}")], found: Vec::new() });
    };

    let wrong = |error| ComponentError::WrongType(format!("{interface} {name}: {error:#}"));
    check(&function, &component.component_type()).map_err(wrong)?;
    Ok(Some(index))
}

/// Checks the number of memories and tables.
pub(super) fn check_parts(component: &Component) -> Result<(), ComponentError> {
    // This is unknown only for a component that imports modules, and that import is rejected later.
    let Some(parts) = component.resources_required() else { return Ok(()) };
    for (what, count, most) in
        [("memories", parts.num_memories, MAX_MEMORIES), ("tables", parts.num_tables, MAX_TABLES)]
    {
        if count as usize > most {
            return Err(ComponentError::TooMany { what: what.into(), count, most });
        }
    }
    Ok(())
}

/// The names of all exports of a component, without the hooks for images.
pub(super) fn export_names(engine: &Engine, component: &Component) -> Vec<String> {
    let ty = component.component_type();
    let names = ty.exports(engine).map(|(name, _)| name.to_owned());
    names.filter(|name| !name.starts_with(image_hooks::EXPORT_PREFIX)).collect()
}

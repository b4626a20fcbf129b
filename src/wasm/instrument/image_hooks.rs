//! Adds the functions through which the host reads and writes the whole state of a backend.
//!
//! They also reach the component's table of handles, which the engine keeps private. For that they define one more
//! resource type, the *placeholder*, whose handles occupy free numbers for a moment.

mod code;

use std::collections::BTreeSet;

use wasm_encoder::{
    Alias, CanonicalFunctionSection, CanonicalOption, Component, ComponentAliasSection, ComponentExportKind,
    ComponentExportSection, ComponentSectionId, ComponentTypeSection, ComponentValType, ExportKind, InstanceSection,
    ModuleArg, PrimitiveValType, RawSection, ValType,
};
use wasmparser::component_types::ComponentAnyTypeId;
use wasmparser::types::TypesRef;

use super::hooks::{POST_RETURN, import_name};
use super::module::{MEMORY, State};
use super::sections::Obstacle;
use crate::types::Digest;

pub(crate) use code::{FREE_TAIL, GROW, LOAD_GLOBALS, OCCUPY, STORE_GLOBALS, VACATE, WHOLE_MEMORY};

/// The start of the names of the added exports. They form no instance, because the engine would put its items in a
/// random order, and the compiled code would differ each time.
pub(crate) const EXPORT_PREFIX: &str = "zraft:backend/image-x";

/// The export of a resource type.
pub(crate) const TYPE: &str = "type";
/// `func(number: u32) -> own<T>` removes a handle from the table. It exists for each resource type, see [`name_for`].
pub(crate) const TAKE: &str = "take";
/// `func(resource: own<T>) -> u32` adds a handle to the table, and returns its number.
pub(crate) const GIVE: &str = "give";
/// `resource.new` and `resource.rep`, which exist only for the component's own types.
pub(crate) const NEW: &str = "new";
pub(crate) const REP: &str = "rep";

/// Maximum number of resource types. The contract and WASI have 16.
const MAX_RESOURCE_TYPES: usize = 64;

const U32: ComponentValType = ComponentValType::Primitive(PrimitiveValType::U32);

/// What precedes the name of each hook. A component cannot contain its own digest, so it cannot forge hooks.
pub(crate) fn prefix_for(digest: Digest) -> String {
    format!("{EXPORT_PREFIX}{digest}-")
}

/// The name of a hook for one resource type. Their positions count from zero.
pub(crate) fn name_for(hook: &str, position: usize) -> String {
    format!("{hook}{position}")
}

/// Appends the hooks. `own_resources` are the types that `resource.new` is used with.
pub(super) fn append(
    output: &mut Component,
    instances: &[(u32, &State)],
    own_resources: &[u32],
    types: TypesRef<'_>,
    digest: Digest,
) -> Result<(), Obstacle> {
    let own = distinct_resources(own_resources.iter().copied(), types);
    let all = distinct_resources(own.iter().copied().chain(0..types.component_type_count()), types);
    if all.len() > MAX_RESOURCE_TYPES {
        return Err(Obstacle::BuiltIn);
    }

    let mut appender = Appender {
        output,
        original: types,
        next_type: types.component_type_count(),
        next_core_function: types.function_count(),
        next_function: types.component_function_count(),
        prefix: prefix_for(digest),
    };
    let forwarded = appender.instantiate(instances, &own);
    appender.lift_memory();
    let fixed = [GROW, STORE_GLOBALS, LOAD_GLOBALS, FREE_TAIL, OCCUPY, VACATE];
    for name in fixed.into_iter().chain(forwarded.iter().map(String::as_str)) {
        appender.lift(name, name, Some(U32), U32, &[]);
    }
    for (position, resource) in all.into_iter().enumerate() {
        appender.lift_resource(position, resource);
    }
    Ok(())
}

/// Keeps the first index of each resource type.
fn distinct_resources(indices: impl Iterator<Item = u32>, types: TypesRef<'_>) -> Vec<u32> {
    let mut seen = BTreeSet::new();
    let mut distinct = Vec::new();
    for index in indices {
        if let ComponentAnyTypeId::Resource(id) = types.component_any_type_at(index)
            && seen.insert(id.resource())
        {
            distinct.push(index);
        }
    }
    distinct
}

/// Appends items to a component, and counts their indices.
struct Appender<'a> {
    output: &'a mut Component,
    original: TypesRef<'a>,
    next_type: u32,
    next_core_function: u32,
    next_function: u32,
    prefix: String,
}

impl Appender<'_> {
    /// Adds two core instances: the built-ins, and the hooks. Returns the names of the built-ins for `own_resources`.
    fn instantiate(&mut self, instances: &[(u32, &State)], own_resources: &[u32]) -> Vec<String> {
        let placeholder = self.define_type(|section| section.ty().resource(ValType::I32, None));
        let mut built_ins = CanonicalFunctionSection::new();
        built_ins.resource_new(placeholder).resource_rep(placeholder).resource_drop(placeholder);
        let mut forwarded = Vec::new();
        for (position, resource) in own_resources.iter().enumerate() {
            built_ins.resource_new(*resource).resource_rep(*resource);
            forwarded.extend([name_for(NEW, position), name_for(REP, position)]);
        }
        self.output.section(&built_ins);

        let names = code::PLACEHOLDER_IMPORTS.into_iter().chain(forwarded.iter().map(String::as_str));
        let items = names.zip(self.next_core_function..).map(|(name, index)| (name, ExportKind::Func, index));
        self.output.section(InstanceSection::new().export_items(items.collect::<Vec<_>>()));
        self.next_core_function += built_ins.len();

        let module = code::module(instances, &forwarded);
        self.output.section(&RawSection { id: ComponentSectionId::CoreModule.into(), data: &module });
        let mut arguments =
            vec![(code::BUILT_INS.to_owned(), ModuleArg::Instance(self.original.core_instance_count()))];
        arguments.extend(instances.iter().map(|(index, _)| (import_name(*index), ModuleArg::Instance(*index))));
        self.output.section(InstanceSection::new().instantiate(self.original.module_count(), arguments));
        forwarded
    }

    fn lift_memory(&mut self) {
        self.alias(ExportKind::Memory, MEMORY);
        let post_return = self.core_function(POST_RETURN);
        let options = [CanonicalOption::Memory(self.original.memory_count()), CanonicalOption::PostReturn(post_return)];
        let bytes = self.define_type(|section| section.defined_type().list(PrimitiveValType::U8));
        self.lift(WHOLE_MEMORY, WHOLE_MEMORY, None, ComponentValType::Type(bytes), &options);
    }

    /// The engine does the work of these hooks, when it converts between numbers and resources.
    fn lift_resource(&mut self, position: usize, resource: u32) {
        // An exported function may only use types that have a name.
        self.export(&name_for(TYPE, position), ComponentExportKind::Type, resource);
        let named = self.next_type;
        self.next_type += 1;

        let owned = ComponentValType::Type(self.define_type(|section| section.defined_type().own(named)));
        self.lift(&name_for(TAKE, position), code::IDENTITY, Some(U32), owned, &[]);
        self.lift(&name_for(GIVE, position), code::IDENTITY, Some(owned), U32, &[]);
    }

    fn lift(
        &mut self,
        name: &str,
        core_name: &str,
        parameter: Option<ComponentValType>,
        result: ComponentValType,
        options: &[CanonicalOption],
    ) {
        let function = self.core_function(core_name);
        let ty = self.define_type(|section| {
            section.function().params(parameter.map(|ty| ("value", ty))).result(Some(result));
        });
        self.output.section(CanonicalFunctionSection::new().lift(function, ty, options.iter().copied()));
        self.export(name, ComponentExportKind::Func, self.next_function);
        self.next_function += 2;
    }

    fn define_type(&mut self, define: impl FnOnce(&mut ComponentTypeSection)) -> u32 {
        let mut section = ComponentTypeSection::new();
        define(&mut section);
        self.output.section(&section);
        self.next_type += 1;
        self.next_type - 1
    }

    fn core_function(&mut self, name: &str) -> u32 {
        self.alias(ExportKind::Func, name);
        self.next_core_function += 1;
        self.next_core_function - 1
    }

    fn alias(&mut self, kind: ExportKind, name: &str) {
        let instance = self.original.core_instance_count() + 1;
        self.output.section(ComponentAliasSection::new().alias(Alias::CoreInstanceExport { instance, kind, name }));
    }

    /// An export takes up an index too.
    fn export(&mut self, name: &str, kind: ComponentExportKind, index: u32) {
        let name = format!("{}{name}", self.prefix);
        self.output.section(ComponentExportSection::new().export(&name, kind, index, None));
    }
}

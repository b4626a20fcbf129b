//! Adds functions to a component that save and restore its globals, and expose its memory.
//!
//! Each core module exports its memory and its mutable globals (`module`), and one more module imports them: `hooks`
//! for the rollback of a service, or `image_hooks` for the images of a backend.
//!
//! Everything is appended: no instruction or index changes, so neither does any result or any amount of fuel.

mod hooks;
pub(super) mod image_hooks;
mod module;
mod sections;

use wasm_encoder::{
    Alias, CanonicalFunctionSection, CanonicalOption, Component, ComponentAliasSection, ComponentExportKind,
    ComponentExportSection, ComponentInstanceSection, ComponentSectionId, ComponentTypeSection, ComponentValType,
    ExportKind, InstanceSection, ModuleArg, PrimitiveValType, RawSection,
};
use wasmparser::types::{Types, TypesRef};
use wasmparser::{CanonicalFunction, ComponentExternalKind, Parser, Payload, ValidPayload, Validator};

use crate::types::Digest;
use crate::wasm::config::PROPOSALS;
use crate::wasm::world::World;
use module::State;
use sections::{Section, sections};

pub(super) use hooks::{RESTORE, SAVE};
pub(crate) use sections::Obstacle;

/// Part of the key of compiled code in the cache. Increase it when the output of [`instrument`] changes.
pub(crate) const INSTRUMENTATION_VERSION: u32 = 2;

/// Maximum number of core instances that an instrumented component declares. With the added one, and the adapters that
/// the engine puts between them, they must stay below the engine's limit.
const MAX_CORE_INSTANCES: usize = 63;

/// The name of the exported instance that has a service's added functions. A component cannot contain its own digest,
/// so it cannot pass off functions of its own as these.
pub(super) fn export_name(digest: Digest) -> String {
    format!("zraft:service/rollback-x{digest}")
}

/// Instruments a component. `digest` is that of the uploaded file.
///
/// # Errors
/// Returns what would keep a rolled back instance from being like a fresh one, or a copy from being like its original.
pub(crate) fn instrument(bytes: &[u8], digest: Digest) -> Result<Vec<u8>, Obstacle> {
    let sections = sections(bytes)?;
    let world = world_of(&sections)?;
    let types = validate(bytes)?;
    let mut output = Component::new();
    let mut found = Found::default();
    for Section { payload, id, data } in &sections {
        if let Payload::ModuleSection { .. } = payload {
            let (module, state) = module::export_state(data)?;
            found.modules.push(state);
            output.section(&RawSection { id: *id, data: &module });
        } else {
            found.inspect(world, payload, data)?;
            output.section(&RawSection { id: *id, data });
        }
    }

    let types = types.as_ref();
    let instances = found.stateful_instances(types)?;
    match world {
        World::Service => append_hooks(&mut output, &instances, types, digest),
        World::Backend => image_hooks::append(&mut output, &instances, &found.own_resources, types, digest)?,
    }
    Ok(output.finish())
}

/// The core modules and instances of a component, by their indices.
#[derive(Default)]
struct Found {
    modules: Vec<State>,
    /// The module of each instance, or `None` if the instance only bundles other items.
    instances: Vec<Option<u32>>,
    /// The resource types of which the component creates handles itself.
    own_resources: Vec<u32>,
}

impl Found {
    fn inspect(&mut self, world: World, payload: &Payload<'_>, data: &[u8]) -> Result<(), Obstacle> {
        match payload {
            Payload::InstanceSection(instances) => {
                for instance in instances.clone() {
                    self.instances.push(match instance? {
                        wasmparser::Instance::Instantiate { module_index, .. } => Some(module_index),
                        wasmparser::Instance::FromExports(_) => None,
                    });
                }
            }
            Payload::ComponentCanonicalSection(functions) => {
                for function in functions.clone() {
                    use CanonicalFunction::{Lift, Lower, ResourceDrop, ResourceNew, ResourceRep};
                    match (function?, world) {
                        (Lift { .. } | Lower { .. } | ResourceDrop { .. }, _) => {}
                        (ResourceRep { .. }, World::Backend) => {}
                        (ResourceNew { resource }, World::Backend) => self.own_resources.push(resource),
                        _ => return Err(Obstacle::BuiltIn),
                    }
                }
            }
            // Toolchains emit inner components that only rename types and functions. Those have no state.
            Payload::ComponentSection { .. } => {
                for inner in Parser::new(0).parse_all(data) {
                    if matches!(inner?, Payload::InstanceSection(_) | Payload::ComponentCanonicalSection(_)) {
                        return Err(Obstacle::Composed);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the instances that define the memory or mutable globals, with their indices.
    fn stateful_instances(&self, types: TypesRef<'_>) -> Result<Vec<(u32, &State)>, Obstacle> {
        // Modules that are imported, aliased or exported take up indices too.
        if self.modules.len() != types.module_count() as usize {
            return Err(Obstacle::Composed);
        }
        let instances = (0..).zip(&self.instances);
        let instances = instances.filter_map(|(index, module)| Some((index, self.modules.get((*module)? as usize)?)));
        let mut instances: Vec<_> = instances.collect();
        if instances.len() > MAX_CORE_INSTANCES {
            return Err(Obstacle::Composed);
        }
        if instances.iter().filter(|(_, state)| state.has_memory).count() != 1 {
            return Err(Obstacle::Memories);
        }
        if instances.iter().map(|(_, state)| state.globals.len()).sum::<usize>() > module::MAX_GLOBALS {
            return Err(Obstacle::ManyGlobals);
        }
        instances.retain(|(_, state)| state.has_memory || !state.globals.is_empty());
        Ok(instances)
    }
}

fn world_of(sections: &[Section<'_>]) -> Result<World, Obstacle> {
    let (mut imports, mut exports) = (Vec::new(), Vec::new());
    for section in sections {
        match &section.payload {
            Payload::ComponentImportSection(section) => {
                for import in section.clone() {
                    imports.push(import?.name.name);
                }
            }
            Payload::ComponentExportSection(section) => {
                for export in section.clone() {
                    let export = export?;
                    let has_functions =
                        matches!(export.kind, ComponentExternalKind::Func | ComponentExternalKind::Instance);
                    exports.push((export.name.name, has_functions));
                }
            }
            _ => {}
        }
    }
    Ok(World::of_names(&imports, &exports))
}

/// Validates all but the bodies of functions, which stay as they are. Otherwise the added items could make an invalid
/// component valid.
fn validate(bytes: &[u8]) -> Result<Types, Obstacle> {
    let mut validator = Validator::new_with_features(PROPOSALS);
    let mut outermost = None;
    for payload in Parser::new(0).parse_all(bytes) {
        if let ValidPayload::End(types) = validator.payload(&payload?)? {
            outermost = Some(types);
        }
    }
    outermost.ok_or(Obstacle::Invalid)
}

/// Instantiates the module with a service's hooks, and exports them. `types` tells the next free index of each kind.
fn append_hooks(output: &mut Component, instances: &[(u32, &State)], types: TypesRef<'_>, digest: Digest) {
    output.section(&RawSection { id: ComponentSectionId::CoreModule.into(), data: &hooks::module(instances) });
    let arguments = instances.iter().map(|(index, _)| (hooks::import_name(*index), ModuleArg::Instance(*index)));
    output.section(InstanceSection::new().instantiate(types.module_count(), arguments));

    let mut aliases = ComponentAliasSection::new();
    let mut alias = |kind, name| {
        aliases.alias(Alias::CoreInstanceExport { instance: types.core_instance_count(), kind, name });
    };
    [SAVE, RESTORE, hooks::POST_RETURN].into_iter().for_each(|name| alias(ExportKind::Func, name));
    alias(ExportKind::Memory, module::MEMORY);
    output.section(&aliases);

    let [bytes_type, hook_type] = [0, 1].map(|offset| types.component_type_count() + offset);
    let mut section = ComponentTypeSection::new();
    section.defined_type().list(PrimitiveValType::U8);
    section.function().params::<_, ComponentValType>([]).result(Some(ComponentValType::Type(bytes_type)));
    output.section(&section);

    let [save, restore, post_return] = [0, 1, 2].map(|offset| types.function_count() + offset);
    let options = [CanonicalOption::Memory(types.memory_count()), CanonicalOption::PostReturn(post_return)];
    output.section(CanonicalFunctionSection::new().lift(save, hook_type, options).lift(restore, hook_type, options));

    let lifted = types.component_function_count();
    let functions = [(SAVE, ComponentExportKind::Func, lifted), (RESTORE, ComponentExportKind::Func, lifted + 1)];
    output.section(ComponentInstanceSection::new().export_items(functions));
    let (name, instance) = (export_name(digest), types.component_instance_count());
    output.section(ComponentExportSection::new().export(&name, ComponentExportKind::Instance, instance, None));
}

//! Describes the optional interfaces of a core module, which compilers for C and Go do not do.
//!
//! Nodes give a module without a description the contract's own world, which has no optional interface. That must stay so,
//! because running clusters have such modules.

use std::fmt::Display;
use std::path::Path;

use wasmparser::{Parser, Payload};
use wit_component::{StringEncoding, embed_component_metadata};
use wit_parser::{Resolve, World};

use super::core_module::METADATA;

const OPTIONAL_EXPORTS: [&str; 3] = ["single-command", "timers", "streams"];
const OPTIONAL_IMPORTS: [&str; 3] = ["events", "logging", "context"];

/// Why a world cannot describe a module.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorldError {
    #[error("{0}")]
    Invalid(String),
    #[error("the code exports `{0}`, so add `export {0};` to `world backend`")]
    LacksExport(&'static str),
    #[error("the code imports `{0}`, so add `import {0};` to `world backend`")]
    LacksImport(&'static str),
}

/// Describes a module by the world `backend` in a directory, unless it describes itself.
pub(crate) fn embed_world(module: &mut Vec<u8>, wit: &Path) -> Result<(), WorldError> {
    if is_described(module) {
        return Ok(());
    }

    let mut resolve = Resolve::new();
    let parsed = resolve.push_dir(wit);
    let invalid = |error| WorldError::Invalid(resolve.render_error(&error));
    let (package, _) = parsed.map_err(invalid)?;
    let world = resolve.select_world(&[package], Some("backend")).map_err(invalid)?;

    let World { imports, exports, .. } = &resolve.worlds[world];
    let matches = |key, interface| belongs_to(&resolve.name_world_key(key), interface);
    for interface in ignored_exports(module) {
        if !exports.keys().any(|key| matches(key, interface)) {
            return Err(WorldError::LacksExport(interface));
        }
    }
    for interface in optional_imports(module) {
        if !imports.keys().any(|key| matches(key, interface)) {
            return Err(WorldError::LacksImport(interface));
        }
    }

    embed_component_metadata(module, &resolve, world, StringEncoding::UTF8).map_err(invalid)
}

/// The optional interfaces that a file exports, but that nodes ignore for lack of a description.
pub(crate) fn ignored_exports(bytes: &[u8]) -> Vec<&'static str> {
    if !Parser::is_core_wasm(bytes) || is_described(bytes) {
        return Vec::new();
    }
    let mut names = Vec::new();
    for payload in payloads(bytes) {
        if let Payload::ExportSection(exports) = payload {
            names.extend(exports.into_iter().map_while(Result::ok).map(|export| export.name));
        }
    }
    used(&OPTIONAL_EXPORTS, &names)
}

/// The warning about one of the [`ignored_exports`] of a module.
pub(crate) fn ignored_export_warning(interface: &str, module: impl Display) -> String {
    format!(
        "nodes ignore the export `{interface}` of {module}, because the module does not describe its world; build it \
         with `zraft component build`, or add the world with `wasm-tools component embed`"
    )
}

fn optional_imports(module: &[u8]) -> Vec<&'static str> {
    let mut names = Vec::new();
    for payload in payloads(module) {
        if let Payload::ImportSection(imports) = payload {
            names.extend(imports.into_imports().map_while(Result::ok).map(|import| import.module));
        }
    }
    used(&OPTIONAL_IMPORTS, &names)
}

/// The interfaces to which any of the names belongs.
fn used(interfaces: &[&'static str], names: &[&str]) -> Vec<&'static str> {
    interfaces.iter().copied().filter(|interface| names.iter().any(|name| belongs_to(name, interface))).collect()
}

fn belongs_to(name: &str, interface: &str) -> bool {
    name.starts_with(&format!("zraft:backend/{interface}@"))
}

fn is_described(module: &[u8]) -> bool {
    payloads(module).any(|payload| matches!(payload, Payload::CustomSection(it) if it.name().starts_with(METADATA)))
}

/// Stops at the first error, which converting the module will report.
fn payloads(module: &[u8]) -> impl Iterator<Item = Payload<'_>> {
    Parser::new(0).parse_all(module).map_while(Result::ok)
}

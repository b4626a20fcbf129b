//! Tests of the package `wit/backend-with-wasi`, for toolchains that need a component's imports declared.

use wit_component::{StringEncoding, embed_component_metadata};
use wit_parser::abi::{AbiVariant, WasmType};
use wit_parser::{InterfaceId, Resolve, WorldId, WorldItem};

use super::*;
use crate::wasm::Inspection;

const CORE: &str = include_str!("../../../tests/components/core.wat");

pub(super) fn world(name: &str) -> (Resolve, WorldId) {
    let mut resolve = Resolve::new();
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/wit/backend-with-wasi");
    let (package, _) = resolve.push_dir(dir).unwrap();
    let world = resolve.select_world(&[package], Some(name)).unwrap();
    (resolve, world)
}

/// Returns the WASI interfaces that a world imports.
fn wasi_interfaces(resolve: &Resolve, world: WorldId) -> Vec<(String, InterfaceId)> {
    let items = resolve.worlds[world].imports.values();
    let interfaces = items.filter_map(|item| match item {
        WorldItem::Interface { id, .. } => Some((resolve.id_of(*id)?, *id)),
        _ => None,
    });
    interfaces.filter(|(name, _)| name.starts_with("wasi:")).collect()
}

/// Imports all functions of an interface into a core module.
fn core_imports(resolve: &Resolve, name: &str, interface: InterfaceId) -> String {
    let types = |types: &[WasmType]| {
        let types = types.iter().map(|ty| match ty {
            WasmType::I64 | WasmType::PointerOrI64 => " i64",
            WasmType::F32 => " f32",
            WasmType::F64 => " f64",
            WasmType::I32 | WasmType::Pointer | WasmType::Length => " i32",
        });
        types.collect::<String>()
    };
    let functions = resolve.interfaces[interface].functions.values().map(|function| {
        let signature = resolve.wasm_signature(AbiVariant::GuestImport, function);
        let (params, results) = (types(&signature.params), types(&signature.results));
        format!(r#"(import "{name}" "{}" (func (param{params}) (result{results})))"#, function.name)
    });
    functions.collect()
}

#[test]
fn both_worlds_export_the_same() {
    let exports = |name| {
        let (resolve, world) = world(name);
        resolve.worlds[world].exports.keys().map(|key| resolve.name_world_key(key)).collect::<Vec<_>>()
    };
    assert_eq!(exports("backend"), ["zraft:backend/machine@0.1.0"]);
    assert_eq!(exports("backend-with-wasi"), exports("backend"));
}

#[test]
fn a_backend_that_imports_all_of_wasi_runs() {
    let (resolve, world) = world("backend-with-wasi");
    let interfaces = wasi_interfaces(&resolve, world);
    assert!(interfaces.iter().any(|(name, _)| name == "wasi:cli/environment@0.2.0"), "{interfaces:?}");
    let imports: String = interfaces.iter().map(|(name, id)| core_imports(&resolve, name, *id)).collect();
    let mut module = wat::parse_str(CORE.replacen("(module", &format!("(module {imports}"), 1)).unwrap();
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8).unwrap();

    let inspection = Inspection::of(&module, b"", SMALL).unwrap();
    // The preview 1 adapter raises the versions.
    let without_version = |name: &str| name.split('@').next().unwrap_or_default().to_owned();
    let seen: Vec<_> =
        inspection.compiled.unwrap().imports.iter().map(|import| without_version(&import.name)).collect();
    for (name, _) in &interfaces {
        assert!(seen.contains(&without_version(name)), "{name} is not in {seen:?}");
    }
    let mut instance = WASM.compile(&module).unwrap().factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
    assert_eq!(instance.apply(&[command(1, "a")]).unwrap().len(), 1);
}

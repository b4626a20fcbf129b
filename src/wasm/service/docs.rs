//! The doc comments of a service's functions.
//!
//! Toolchains drop WIT comments when they build a component. `zraft component build` therefore adds them back in a
//! custom section, as a JSON object that maps function names to docs.

use std::collections::BTreeMap;
use std::path::Path;

use wasmparser::{Parser, Payload};
use wit_parser::{Function, Resolve, WorldItem};

use super::interface_of;
use crate::interface::Interface;

/// The name of the section.
const SECTION: &str = "zraft-docs";

/// Maximum size of the section, in bytes.
const MAX_BYTES: usize = 256 << 10;

/// Adds the docs of a service's functions from a directory of WIT files. Returns the component unchanged if it is not a
/// service, or if there are no docs.
#[must_use]
pub fn with_docs(mut component: Vec<u8>, wit: &Path) -> Vec<u8> {
    let Ok(interface) = interface_of(&component) else { return component };
    let mut resolve = Resolve::new();
    let Ok((package, _)) = resolve.push_dir(wit) else { return component };
    let package = &resolve.packages[package];
    let of_interfaces = package.interfaces.values().flat_map(|id| resolve.interfaces[*id].functions.values());
    let of_worlds = package.worlds.values().flat_map(|id| resolve.worlds[*id].exports.values());
    let of_worlds =
        of_worlds.filter_map(|item| if let WorldItem::Function(function) = item { Some(function) } else { None });
    let functions = of_interfaces.chain(of_worlds).filter(|function| interface.functions.contains_key(&function.name));
    let docs = |function: &Function| Some((function.name.clone(), function.docs.contents.clone()?));
    let docs: BTreeMap<String, String> = functions.filter_map(docs).collect();
    let Ok(json) = serde_json::to_vec(&docs) else { return component };
    if docs.is_empty() || json.len() > MAX_BYTES {
        return component;
    }
    let name = SECTION.as_bytes();
    component.push(0);
    push_length(&mut component, 1 + name.len() + json.len());
    push_length(&mut component, name.len());
    component.extend_from_slice(name);
    component.extend_from_slice(&json);
    component
}

/// Appends a number in WebAssembly's encoding, LEB128.
fn push_length(bytes: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Copies the docs from a component into its interface. Docs are optional, so an unreadable section is ignored.
pub(super) fn apply(component: &[u8], interface: &mut Interface) {
    let mut depth = 0usize;
    for payload in Parser::new(0).parse_all(component).map_while(Result::ok) {
        match payload {
            Payload::ModuleSection { .. } | Payload::ComponentSection { .. } => depth += 1,
            Payload::End(_) => depth = depth.saturating_sub(1),
            Payload::CustomSection(section)
                if depth == 0 && section.name() == SECTION && section.data().len() <= MAX_BYTES =>
            {
                let docs: BTreeMap<String, String> = serde_json::from_slice(section.data()).unwrap_or_default();
                for (name, text) in docs {
                    if let Some(function) = interface.functions.get_mut(&name) {
                        function.docs = Some(text);
                    }
                }
            }
            _ => {}
        }
    }
}

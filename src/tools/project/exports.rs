//! What the names of its exports say about a built component.

use wasmparser::{Parser, Payload};

use crate::wasm::{is_description, is_machine};

/// Whether a component is a service, judging by its exports: a backend exports the state machine interface. This does
/// not validate the component, and a core module counts as a backend.
pub(crate) fn is_service(component: &[u8]) -> bool {
    Parser::is_component(component) && !has_export(component, is_machine)
}

/// Whether a component exports a description.
pub(crate) fn is_described(component: &[u8]) -> bool {
    has_export(component, is_description)
}

fn has_export(component: &[u8], is_wanted: fn(&str) -> bool) -> bool {
    let mut depth = 0_usize;
    for payload in Parser::new(0).parse_all(component).map_while(Result::ok) {
        match payload {
            Payload::Version { .. } => depth += 1,
            Payload::End(_) => depth -= 1,
            Payload::ComponentExportSection(exports)
                if depth == 1
                    && exports.clone().into_iter().map_while(Result::ok).any(|export| is_wanted(export.name.name)) =>
            {
                return true;
            }
            _ => {}
        }
    }
    false
}

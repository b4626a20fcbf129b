//! `componentize MODULE COMPONENT [WIT [FEATURE…]]`: converts a core module to a component. The module must be built
//! for wasm32-unknown-unknown and embed a description of its contract, as modules built with `zraft-backend` and
//! `zraft-service` do. If `WIT` names the directory of a service's interface, its doc comments are embedded too. An
//! input that is already a component only gets the doc comments.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::process::ExitCode;

use wit_component::ComponentEncoder;
use wit_parser::Resolve;

/// The custom section from which zraft reads doc comments.
const DOCS_SECTION: &str = "zraft-docs";

/// The magic number and version of a core module.
const CORE_MODULE: &[u8] = b"\0asm\x01\0\0\0";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [module, component, wit @ ..] = arguments.as_slice() else {
        eprintln!("usage: componentize MODULE COMPONENT [WIT [FEATURE…]]");
        return ExitCode::from(2);
    };
    match componentize(module, component, wit) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("componentize: {module}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn componentize(module: &str, component: &str, wit: &[String]) -> Result<(), Box<dyn Error>> {
    let mut encoded = fs::read(module)?;
    if encoded.starts_with(CORE_MODULE) {
        let converted = ComponentEncoder::default().validate(true).module(&encoded)?.encode();
        // The alternate form prints the whole chain of causes.
        encoded = converted.map_err(|error| format!("{error:#}"))?;
    }
    if let [dir, features @ ..] = wit {
        let docs = docs(dir, features).map_err(|error| format!("{dir}: {error}"))?;
        append_section(&mut encoded, DOCS_SECTION, &docs);
    }
    Ok(fs::write(component, encoded)?)
}

/// Returns a JSON map from function names to doc comments, in the format that `zraft component build` writes.
fn docs(dir: &str, features: &[String]) -> Result<Vec<u8>, Box<dyn Error>> {
    let mut resolve = Resolve::default();
    resolve.features.extend(features.iter().cloned());
    let (package, _) = resolve.push_dir(dir).map_err(|error| format!("{error:#}"))?;
    let interfaces = resolve.packages[package].interfaces.values();
    let functions = interfaces.flat_map(|id| resolve.interfaces[*id].functions.values());
    let docs = functions.filter_map(|function| Some((&function.name, function.docs.contents.as_ref()?)));
    Ok(serde_json::to_vec(&docs.collect::<BTreeMap<_, _>>())?)
}

/// Appends a custom section.
fn append_section(component: &mut Vec<u8>, name: &str, data: &[u8]) {
    let mut section = length(name.len());
    section.extend_from_slice(name.as_bytes());
    section.extend_from_slice(data);
    component.push(0);
    component.extend(length(section.len()));
    component.extend(section);
}

/// Encodes a length as LEB128.
fn length(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

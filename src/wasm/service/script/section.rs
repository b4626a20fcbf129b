//! The custom section that holds a script.

use wasm_encoder::{ComponentSection, CustomSection};
use wasmparser::{BinaryReader, Parser};

const SECTION: &str = "zraft-script";
const CUSTOM_SECTION_ID: u8 = 0;

/// The size of a component's magic number and version.
const HEADER_BYTES: usize = 8;

/// Returns the service that runs `script` on this interpreter.
#[must_use]
pub fn with_script(interpreter: &[u8], script: &str) -> Vec<u8> {
    let mut service = interpreter.to_vec();
    CustomSection { name: SECTION.into(), data: script.as_bytes().into() }.append_to_component(&mut service);
    service
}

/// Splits a component into an interpreter and its script, or returns it whole.
pub(in crate::wasm) fn split_script(component: &[u8]) -> (&[u8], Option<&[u8]>) {
    find_script(component).map_or((component, None), |(start, script)| (&component[..start], Some(script)))
}

/// Returns the position of the section with a script, and the script. Tools can have added custom sections after it.
fn find_script(component: &[u8]) -> Option<(usize, &[u8])> {
    let mut reader = BinaryReader::new(component.get(HEADER_BYTES..).filter(|_| Parser::is_component(component))?, 0);
    let mut found = None;
    while !reader.eof() {
        let start = HEADER_BYTES + reader.current_position();
        let (id, mut section) = (reader.read_u8().ok()?, reader.read_reader().ok()?);
        if id != CUSTOM_SECTION_ID {
            found = None;
        } else if section.read_string().ok()? == SECTION {
            found = Some((start, section.read_bytes(section.bytes_remaining()).ok()?));
        }
    }
    found
}

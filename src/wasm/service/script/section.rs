//! The custom section that holds a script.

use wasm_encoder::{ComponentSection, CustomSection};
use wasmparser::{BinaryReader, Parser};

const SECTION: &str = "zraft-script";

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
    last_script(component).map_or((component, None), |(start, script)| (&component[..start], Some(script)))
}

/// Returns the position of the last section and its script, if it has one.
fn last_script(component: &[u8]) -> Option<(usize, &[u8])> {
    let mut reader = BinaryReader::new(component.get(HEADER_BYTES..).filter(|_| Parser::is_component(component))?, 0);
    loop {
        let start = HEADER_BYTES + reader.current_position();
        let (id, mut section) = (reader.read_u8().ok()?, reader.read_reader().ok()?);
        if reader.eof() {
            let is_script = id == 0 && section.read_string().ok()? == SECTION;
            return Some((start, section.read_bytes(section.bytes_remaining()).ok()?)).filter(|_| is_script);
        }
    }
}

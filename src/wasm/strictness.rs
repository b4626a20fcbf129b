//! Reads whether a backend asks for strict upgrades.

use wasmparser::{Parser, Payload};

/// The name of a custom section, in any module of the component. Its first byte is 1 if the backend is strict.
const SECTION: &str = "zraft-strict-upgrades";

/// Whether an upgrade to this backend needs consent for what it loses.
pub(crate) fn wants_strict_upgrades(component: &[u8]) -> bool {
    Parser::new(0).parse_all(component).map_while(Result::ok).any(|payload| match payload {
        Payload::CustomSection(section) => section.name() == SECTION && section.data().first() == Some(&1),
        _ => false,
    })
}

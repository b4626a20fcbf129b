//! Reads how strictly a backend wants to be treated.

use wasmparser::{Parser, Payload};

/// Whether an upgrade to this backend needs consent for what it loses.
pub(crate) fn wants_strict_upgrades(component: &[u8]) -> bool {
    has_flag(component, "zraft-strict-upgrades")
}

/// Whether the mistakes that a check finds in this backend fail it, instead of being warnings.
pub(crate) fn wants_strict_checks(component: &[u8]) -> bool {
    has_flag(component, "zraft-strict-checks")
}

/// Whether any module of the component has a custom section of this name, whose first byte is 1.
fn has_flag(component: &[u8], name: &str) -> bool {
    Parser::new(0).parse_all(component).map_while(Result::ok).any(|payload| match payload {
        Payload::CustomSection(section) => section.name() == name && section.data().first() == Some(&1),
        _ => false,
    })
}

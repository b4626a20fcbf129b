//! Distinguishes components from core modules and from other files.

use super::error::ComponentError;
use super::limits::MAX_COMPONENT_BYTES;

/// The kinds of WebAssembly files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A component.
    Component,
    /// A core module. It is converted to a component before it is compiled.
    CoreModule,
}

impl Kind {
    /// Determines the kind from the file's header.
    ///
    /// # Errors
    /// Fails if the file is too large or is not a WebAssembly binary.
    pub fn of(bytes: &[u8]) -> Result<Self, ComponentError> {
        if bytes.len() > MAX_COMPONENT_BYTES {
            return Err(ComponentError::TooLarge(bytes.len()));
        }
        match bytes {
            // A component has version 13 and layer 1, a core module version 1 and layer 0.
            [0, b'a', b's', b'm', 0x0d, 0, 1, 0, ..] => Ok(Self::Component),
            [0, b'a', b's', b'm', 1, 0, 0, 0, ..] => Ok(Self::CoreModule),
            [0, b'a', b's', b'm', ..] => Err(ComponentError::Malformed("unknown version of WebAssembly".to_owned())),
            [b'(', ..] => Err(ComponentError::Text),
            _ => Err(ComponentError::NotWasm),
        }
    }
}

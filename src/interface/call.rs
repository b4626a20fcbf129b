//! The payload of a service's commands and queries.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};

/// Maximum length of a function name, in bytes.
pub const MAX_FUNCTION_NAME_BYTES: usize = 256;

/// A function call. Calls are stored in log entries, so changing their encoding requires a new feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// How many entries share an instance of the component. Only 1 is supported: each call has its own.
    pub window: u32,
    /// The name of the function.
    pub function: String,
    /// The digest of the function's type as the caller knows it ([`Function::digest`](super::Function::digest)). The
    /// call is refused if an upgrade has since changed the type.
    pub digest: u64,
    /// The encoded arguments.
    #[serde(with = "codec::shared")]
    pub arguments: Bytes,
}

impl Call {
    /// Encodes the call for a command or a query.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// Decodes the data of a command or a query.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not a call.
    pub fn decode(data: &Bytes) -> Result<Self, DecodeError> {
        codec::decode_shared(data)
    }
}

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

/// A [`Call`] that borrows from its encoding.
#[derive(Deserialize)]
pub(crate) struct CallRef<'a> {
    pub(crate) window: u32,
    pub(crate) function: &'a str,
    pub(crate) digest: u64,
    pub(crate) arguments: &'a [u8],
}

impl<'a> CallRef<'a> {
    /// Fails with the errors of [`Call::decode`], whose text is replicated.
    pub(crate) fn decode(data: &'a Bytes) -> Result<Self, DecodeError> {
        codec::decode(data).map_err(|error| Call::decode(data).err().unwrap_or(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_borrowed_call_has_the_same_fields_and_errors() {
        let valid = Call { window: 1, function: "book".to_owned(), digest: u64::MAX, arguments: "abc".into() }.encode();
        for at in 0..valid.len() {
            for byte in 0..=u8::MAX {
                let data = Bytes::from([&valid[..at], &[byte], &valid[at + 1..]].concat());
                let borrowed = CallRef::decode(&data).map(|CallRef { window, function, digest, arguments }| Call {
                    window,
                    function: function.to_owned(),
                    digest,
                    arguments: Bytes::copy_from_slice(arguments),
                });
                assert_eq!(borrowed, Call::decode(&data));
            }
        }
    }
}

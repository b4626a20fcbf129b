//! Takes bytes from the front of an encoded value.

use super::error::{Error, Result};
use crate::state::Value;

/// The bytes that remain to be decoded.
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.0.split_off(..count).ok_or_else(Error::malformed)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| Error::malformed())
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Returns the decoded value if no bytes are left.
    pub(super) fn finish(&self, value: Value) -> Result<Value> {
        if self.0.is_empty() { Ok(value) } else { Err(Error::malformed()) }
    }
}

pub(super) fn text(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|_| Error::malformed())
}

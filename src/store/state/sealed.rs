//! Row checksums. Every value in a state database is prefixed with a CRC-32 of its key and value.

use crate::store::disk::checksum::{extend_checksum, number};

const CHECKSUM_BYTES: usize = 4;

/// Prefixes a value with a checksum of the key and the value.
pub(super) fn seal(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(CHECKSUM_BYTES + value.len());
    sealed.extend_from_slice(&extend_checksum(0, &[key, value]).to_le_bytes());
    sealed.extend_from_slice(value);
    sealed
}

/// Returns the value if its checksum matches.
pub(super) fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> Option<&'a [u8]> {
    let (checksum, value) = sealed.split_at_checked(CHECKSUM_BYTES)?;
    (number(checksum) == extend_checksum(0, &[key, value])).then_some(value)
}

//! The limits of the host. The SDK checks them too, so that its errors can name the table or the index.

/// Maximum size of a key, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 1 << 10;

/// Maximum size of a value, in bytes.
pub(crate) const MAX_VALUE_BYTES: usize = 1 << 20;

/// Maximum number of bytes that one call may write or delete, counting keys, values and [`WRITE_COST`] per key.
pub(crate) const MAX_WRITTEN_BYTES: usize = 16 << 20;

/// The fixed overhead charged for each write or deletion, in bytes.
pub(crate) const WRITE_COST: usize = 64;

/// Panics if a key of the store is too long. `kind` is "table" or "index".
pub(crate) fn check_key(kind: &str, name: &str, key: &[u8]) {
    assert!(
        key.len() <= MAX_KEY_BYTES,
        "a key of the {kind} '{name}' takes {} bytes as stored, and the limit is {MAX_KEY_BYTES}: shorten or hash it",
        key.len()
    );
}

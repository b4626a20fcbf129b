//! Digests that ignore order, which a hash table changes in every new instance.

#[cfg(feature = "self-describing")]
mod values;

use std::hash::{DefaultHasher, Hash, Hasher};

/// The digest of a reply, or of a snapshot in any format.
pub(super) fn of_bytes(bytes: &[u8]) -> u64 {
    bytes.iter().map(hash).fold(0, u64::wrapping_add)
}

/// The order of a state that describes itself also decides how its names are numbered, so it is decoded.
pub(super) fn of_snapshot(bytes: &[u8]) -> u64 {
    #[cfg(feature = "self-describing")]
    if bytes.starts_with(crate::described::MAGIC) {
        let mut writer = crate::SerdeWriter::default();
        writer.push(bytes);
        if let Ok(values::Digest(digest)) = writer.finish() {
            return digest;
        }
    }
    of_bytes(bytes)
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

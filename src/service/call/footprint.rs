//! Detects a migration that makes no progress. A piece knows only what its predecessor has returned and what it reads, so
//! one that repeats its predecessor is likely to do so forever.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::component::Key;
use crate::service::KeyRange;

/// Digests of what one piece of a migration has touched. They are the same on every replica.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::service) struct Footprint {
    /// The keys that it has looked for, found or written.
    keys: u64,
    /// The keys that it has found, with their values.
    found: u64,
}

impl Footprint {
    pub(in crate::service) fn add_key(&mut self, key: &[u8]) {
        extend(&mut self.keys, key);
    }

    pub(in crate::service) fn add_read(&mut self, key: &[u8], value: Option<&Bytes>) {
        self.add_key(key);
        if let Some(value) = value {
            extend(&mut self.found, key);
            extend(&mut self.found, value);
        }
    }

    pub(in crate::service) fn add_scan(&mut self, range: &KeyRange, entries: &[(Key, Bytes)]) {
        self.add_key(&range.start);
        self.add_key(range.end.as_deref().unwrap_or_default());
        entries.iter().for_each(|(key, value)| self.add_read(key, Some(value)));
    }

    /// Either digest is enough: a piece that adds the same rows to a sum again finds other values, and one that copies
    /// them under new IDs writes other keys.
    pub(in crate::service) fn repeats(self, previous: Self) -> bool {
        self.keys == previous.keys || self.found == previous.found
    }
}

fn extend(digest: &mut u64, bytes: &[u8]) {
    *digest = XxHash3_64::oneshot([*digest, XxHash3_64::oneshot(bytes)].map(u64::to_le_bytes).as_flattened());
}

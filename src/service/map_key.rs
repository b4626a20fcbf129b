//! Keys with an inline prefix, so that most comparisons avoid a CPU cache miss on the key's bytes.

use std::cmp::Ordering;

use crate::component::Key;

/// Enough for the name of a table and a number.
const HEAD_BYTES: usize = 24;

/// The first bytes of a key as big-endian numbers, padded with zeros.
type Head = [u64; HEAD_BYTES / 8];

/// A key in a node of the [map](super::map).
#[derive(Clone)]
pub(super) struct NodeKey {
    head: Head,
    pub(super) bytes: Key,
}

/// A borrowed key for lookups.
#[derive(Clone, Copy)]
pub(super) struct SearchKey<'a> {
    head: Head,
    bytes: &'a [u8],
}

impl From<Key> for NodeKey {
    fn from(bytes: Key) -> Self {
        Self { head: SearchKey::of(&bytes).head, bytes }
    }
}

impl NodeKey {
    pub(super) fn search_key(&self) -> SearchKey<'_> {
        SearchKey { head: self.head, bytes: &self.bytes }
    }
}

impl<'a> SearchKey<'a> {
    pub(super) fn of(bytes: &'a [u8]) -> Self {
        let mut words = [[0; 8]; HEAD_BYTES / 8];
        let length = bytes.len().min(HEAD_BYTES);
        words.as_flattened_mut()[..length].copy_from_slice(&bytes[..length]);
        Self { head: words.map(u64::from_be_bytes), bytes }
    }

    /// Compares the keys lexicographically.
    #[inline]
    pub(super) fn compare(self, other: SearchKey<'_>) -> Ordering {
        self.head.cmp(&other.head).then_with(|| {
            // If the heads are equal and one key fits in its head, it is a prefix of the other.
            let is_short = self.bytes.len().min(other.bytes.len()) <= HEAD_BYTES;
            if is_short { self.bytes.len().cmp(&other.bytes.len()) } else { self.bytes.cmp(other.bytes) }
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Zeros look like the padding.
        #[test]
        fn keys_are_in_the_order_of_their_bytes(common in vec(0u8..2, 0..32), ends in [vec(0u8..2, 0..4), vec(0u8..2, 0..4)]) {
            let [one, other] = ends.map(|end| [&common[..], &end].concat());
            prop_assert_eq!(SearchKey::of(&one).compare(SearchKey::of(&other)), one.cmp(&other));
        }
    }
}

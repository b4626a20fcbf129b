//! Keys with an inline prefix. Most comparisons avoid a CPU cache miss on the key's bytes, and most keys need no
//! allocation.

use std::cmp::Ordering;
use std::ops::Deref;

use crate::component::Key;

/// Enough for the name of a table and a short ID. A key in a node then has the size of a cache line.
const HEAD_BYTES: usize = 32;

/// The first bytes of a key, padded with zeros.
type Head = [u8; HEAD_BYTES];

/// A key in a node of the [map](super::map).
#[derive(Clone)]
pub(in crate::service) struct NodeKey {
    head: Head,
    whole: Whole,
}

#[derive(Clone)]
enum Whole {
    /// The key is this many bytes of its head.
    InHead(u8),
    Long(Key),
}

/// A borrowed key for lookups.
#[derive(Clone, Copy)]
pub(in crate::service) struct SearchKey<'a> {
    head: Head,
    bytes: &'a [u8],
}

impl NodeKey {
    pub(in crate::service) fn to_key(&self) -> Key {
        match &self.whole {
            Whole::InHead(_) => Key::copy_from_slice(self),
            Whole::Long(key) => key.clone(),
        }
    }

    /// Compares the keys lexicographically.
    #[inline]
    pub(in crate::service) fn compare(&self, other: &SearchKey<'_>) -> Ordering {
        let (high, low) = numbers(&self.head);
        let (other_high, other_low) = numbers(&other.head);
        // These operators do not branch, and a branch in a search is mispredicted half of the time.
        if (high == other_high) & (low == other_low) {
            return match &self.whole {
                // The shorter one is a prefix of the other, which continues with zeros.
                Whole::InHead(length) => usize::from(*length).cmp(&other.bytes.len()),
                Whole::Long(key) => key[..].cmp(other.bytes),
            };
        }
        if (high < other_high) | ((high == other_high) & (low < other_low)) {
            Ordering::Less
        } else {
            Ordering::Greater
        }
    }
}

impl From<&Key> for NodeKey {
    fn from(key: &Key) -> Self {
        let whole = if key.len() <= HEAD_BYTES { Whole::InHead(key.len() as u8) } else { Whole::Long(key.clone()) };
        Self { head: SearchKey::of(key).head, whole }
    }
}

impl Deref for NodeKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.whole {
            Whole::InHead(length) => &self.head[..usize::from(*length)],
            Whole::Long(key) => key,
        }
    }
}

impl<'a> SearchKey<'a> {
    pub(in crate::service) fn of(bytes: &'a [u8]) -> Self {
        let mut head = [0; HEAD_BYTES];
        let length = bytes.len().min(HEAD_BYTES);
        head[..length].copy_from_slice(&bytes[..length]);
        Self { head, bytes }
    }
}

/// Returns a head as numbers that have its order.
#[inline]
fn numbers(head: &Head) -> (u128, u128) {
    let high = head.first_chunk().expect("it is long enough");
    let low = head.last_chunk().expect("it is long enough");
    (u128::from_be_bytes(*high), u128::from_be_bytes(*low))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Zeros look like the padding.
        #[test]
        fn keys_are_in_the_order_of_their_bytes(common in vec(0u8..2, 0..40), ends in [vec(0u8..2, 0..4), vec(0u8..2, 0..4)]) {
            let [one, other] = ends.map(|end| [&common[..], &end].concat());
            let stored = NodeKey::from(&Key::from(one.clone()));
            prop_assert_eq!(stored.compare(&SearchKey::of(&other)), one.cmp(&other));
            prop_assert_eq!(stored.to_key(), one);
        }
    }
}

//! Keys with an inline prefix. Most comparisons avoid a CPU cache miss on the key's bytes, and most keys need no
//! allocation.

use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

use crate::component::Key;

/// Enough for the name of a table and a short ID.
const INLINE_BYTES: usize = 31;

/// The first bytes of a key, padded with zeros, and then its length. All longer keys have the same length here. So heads
/// that differ have the order of their keys.
type Head = [u8; INLINE_BYTES + 1];

/// A key in a node of the [map](super::map). It is small, because searches and copies of nodes wait for memory.
#[derive(Clone)]
pub(in crate::service) struct NodeKey {
    head: Head,
    /// The whole key, if the head has only a part of it.
    long: Option<Arc<Key>>,
}

/// A borrowed key for lookups.
#[derive(Clone, Copy)]
pub(in crate::service) struct SearchKey<'a> {
    head: Head,
    bytes: &'a [u8],
}

impl NodeKey {
    pub(in crate::service) fn to_key(&self) -> Key {
        match &self.long {
            Some(key) => Key::clone(key),
            None => Key::copy_from_slice(self),
        }
    }

    /// Compares the keys lexicographically.
    #[inline]
    pub(in crate::service) fn compare(&self, other: &SearchKey<'_>) -> Ordering {
        let (high, low) = numbers(&self.head);
        let (other_high, other_low) = numbers(&other.head);
        // These operators do not branch, and a branch in a search is mispredicted half of the time.
        if (high == other_high) & (low == other_low) {
            return self.long.as_ref().map_or(Ordering::Equal, |key| key[..].cmp(other.bytes));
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
        let long = (key.len() > INLINE_BYTES).then(|| Arc::new(key.clone()));
        Self { head: SearchKey::of(key).head, long }
    }
}

impl Deref for NodeKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.long {
            Some(key) => key,
            None => &self.head[..usize::from(self.head[INLINE_BYTES])],
        }
    }
}

impl<'a> SearchKey<'a> {
    pub(in crate::service) fn of(bytes: &'a [u8]) -> Self {
        let mut head = Head::default();
        let inline = bytes.len().min(INLINE_BYTES);
        head[..inline].copy_from_slice(&bytes[..inline]);
        head[INLINE_BYTES] = bytes.len().min(INLINE_BYTES + 1) as u8;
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

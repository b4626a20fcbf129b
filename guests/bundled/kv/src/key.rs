//! The in-memory representation of a key.

use std::cmp::Ordering;

/// A key whose first bytes are cached as an integer. A lookup among 10,000 keys takes about fifteen comparisons, which
/// dominate the cost of a put because WebAssembly compares byte strings one byte at a time. With the cached integer,
/// most comparisons do not touch the heap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    /// The first [`HEAD_BYTES`] in big-endian order, padded with zeros.
    head: u128,
    bytes: Vec<u8>,
}

const HEAD_BYTES: usize = size_of::<u128>();

impl Key {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        let mut head = [0; HEAD_BYTES];
        let length = bytes.len().min(HEAD_BYTES);
        head[..length].copy_from_slice(&bytes[..length]);
        Self { head: u128::from_be_bytes(head), bytes }
    }
}

impl From<Key> for Vec<u8> {
    fn from(key: Key) -> Self {
        key.bytes
    }
}

impl Ord for Key {
    /// Compares bytewise. Unequal heads decide the order correctly, because a padding zero sorts before any other byte.
    fn cmp(&self, other: &Self) -> Ordering {
        self.head.cmp(&other.head).then_with(|| match (self.bytes.get(HEAD_BYTES..), other.bytes.get(HEAD_BYTES..)) {
            (Some(rest), Some(of_other)) => compare(rest, of_other),
            // The heads are equal, so the extra bytes of the longer key are zeros.
            _ => self.bytes.len().cmp(&other.bytes.len()),
        })
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Compares two byte strings, eight bytes at a time.
fn compare(mut left: &[u8], mut right: &[u8]) -> Ordering {
    while let (Some((word, left_rest)), Some((of_right, right_rest))) =
        (left.split_first_chunk(), right.split_first_chunk())
    {
        match u64::from_be_bytes(*word).cmp(&u64::from_be_bytes(*of_right)) {
            Ordering::Equal => (left, right) = (left_rest, right_rest),
            unequal => return unequal,
        }
    }
    left.cmp(right)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_the_order_of_their_bytes() {
        let mut all = vec![Vec::new()];
        // Lengths around the end of the head, and around the end of the next word.
        for length in [1, 7, 15, 16, 17, 23, 24, 25, 40] {
            for fill in [0, 1, 255] {
                for last in [0, 1, 255] {
                    let mut bytes = vec![fill; length];
                    bytes[length - 1] = last;
                    all.push(bytes.clone());
                    bytes[length / 2] = 7;
                    all.push(bytes);
                }
            }
        }
        for left in &all {
            for right in &all {
                let (left_key, right_key) = (Key::from(left.clone()), Key::from(right.clone()));
                assert_eq!(left_key.cmp(&right_key), left.cmp(right), "{left:?} {right:?}");
                assert_eq!(left_key == right_key, left == right);
            }
        }
    }
}

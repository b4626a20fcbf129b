//! Divides the keys of the store among tables and indexes: each has those that begin with its name and a zero.

mod host;
pub(crate) mod limits;
pub(crate) mod piece;
pub(crate) mod scan;
pub(crate) mod watch;

use std::ops::Bound;

use crate::bindings::zraft::service::store::Range;

/// Maximum length of a table or index name, in bytes.
const MAX_NAME_BYTES: usize = 100;

/// Panics if a name is empty, too long or contains a zero byte. A zero byte terminates the name in store keys, so the
/// keys of different tables never overlap.
pub(crate) const fn check_name(name: &str) {
    let bytes = name.as_bytes();
    assert!(!bytes.is_empty() && bytes.len() <= MAX_NAME_BYTES, "a name has 1 to 100 bytes");
    let mut position = 0;
    while position < bytes.len() {
        assert!(bytes[position] != 0, "a name has no zero");
        position += 1;
    }
}

/// Returns the prefix shared by all keys of a table or an index.
pub(crate) fn prefix_of(name: &str) -> Vec<u8> {
    let mut start = Vec::with_capacity(name.len() + 32);
    start.extend_from_slice(name.as_bytes());
    start.push(0);
    start
}

/// Returns the range that covers all keys of a table or an index.
pub(crate) fn range_of(name: &str) -> Range {
    within(prefix_of(name), Bound::Unbounded, Bound::Unbounded)
}

/// Returns the range of keys that start with `prefix` and lie between two bounds.
fn within(prefix: Vec<u8>, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> Range {
    let end = match end {
        Bound::Included(key) => prefix_end(key),
        Bound::Excluded(key) => Some(key),
        Bound::Unbounded => prefix_end(prefix.clone()),
    };
    let start = match start {
        Bound::Included(key) => key,
        Bound::Excluded(key) => prefix_end(key).unwrap_or_default(),
        Bound::Unbounded => prefix,
    };
    Range { start, end }
}

/// Returns the smallest key that is greater than all keys with this prefix. This also works for a complete key, because
/// no key is a prefix of another key of the same table.
fn prefix_end(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    while let Some(last) = prefix.pop() {
        if last < 0xff {
            prefix.push(last + 1);
            return Some(prefix);
        }
    }
    None
}

//! Small changes to a state, whose effect on a build's decoder shows what that reads.

use std::ops::Range;

use crate::backend_state::row_format::{tag, write_with_length};

/// The beginning of a value that no type accepts: a sequence of invalid text, a unit and a boolean.
const MIXED_ITEMS: &[u8] = &[tag::SEQ, tag::BYTES, tag::SMALL | 1, 0xff, tag::UNIT, tag::TRUE];

/// Replaces a range of a state with `before`, the range itself if `keeps_range`, and `after`.
pub(crate) struct Edit {
    pub(crate) range: Range<u64>,
    pub(crate) before: Vec<u8>,
    pub(crate) keeps_range: bool,
    pub(crate) after: Vec<u8>,
}

impl Edit {
    /// Wraps a value in one that no type accepts. It stays, since it can define names.
    pub(super) fn poison(value: Range<u64>) -> Self {
        Self { range: value, before: MIXED_ITEMS.to_vec(), keeps_range: true, after: vec![tag::END] }
    }

    /// Inserts an entry into a map, with a value that no type accepts.
    pub(super) fn poisoned_field(at: u64, name: &str) -> Self {
        let mut before = Vec::new();
        write_with_length(&mut before, tag::STR, name.as_bytes());
        before.extend_from_slice(MIXED_ITEMS);
        Self { range: at..at, before, keeps_range: false, after: vec![tag::END] }
    }

    /// Replaces the name of a variant with one that no type has. Later names keep their numbers.
    pub(super) fn unknown_variant(name: Range<u64>, defines_name: bool) -> Self {
        let before = vec![if defines_name { tag::NEW_NAME } else { tag::STR }, tag::SMALL | 1, 0];
        Self { range: name, before, keeps_range: false, after: Vec::new() }
    }
}

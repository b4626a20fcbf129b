//! Ranges of keys, and the order in which they are read.

use std::ops::Bound;

use crate::component::Key;
use crate::service::call::reads;

/// A half-open range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Key,
    /// The exclusive upper bound, or `None` for an unbounded range.
    pub end: Option<Key>,
}

impl KeyRange {
    /// Whether the range cannot contain any key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub(in crate::service) fn contains(&self, key: &Key) -> bool {
        *key >= self.start && self.end.as_ref().is_none_or(|end| key < end)
    }

    pub(in crate::service) fn bounds(&self) -> (Bound<&Key>, Bound<&Key>) {
        (Bound::Included(&self.start), self.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// The rest of the range in the given order, starting at `key`, which must be in the range.
    pub(in crate::service) fn from(&self, key: &Key, order: Order) -> Self {
        match order {
            Order::Ascending => Self { start: key.clone(), end: self.end.clone() },
            Order::Descending => Self { start: self.start.clone(), end: Some(reads::after(key)) },
        }
    }

    /// The start of the range in the given order, up to and including `key`.
    pub(in crate::service) fn up_to(&self, key: &Key, order: Order) -> Self {
        self.from(key, if order == Order::Ascending { Order::Descending } else { Order::Ascending })
    }

    /// The rest of the range in the given order, starting after `key`, which must be in the range.
    pub(in crate::service) fn after(&self, key: &Key, order: Order) -> Self {
        match order {
            Order::Ascending => Self { start: reads::after(key), end: self.end.clone() },
            Order::Descending => Self { start: self.start.clone(), end: Some(key.clone()) },
        }
    }
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Lowest key first.
    Ascending,
    /// Highest key first.
    Descending,
}

//! Ranges of keys, and the order in which they are read.

use std::ops::Bound;

use crate::component::Key;
use crate::service::reads;

/// A range of keys: from the first up to, not including, the end; without an end to the last key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub start: Key,
    /// The end.
    pub end: Option<Key>,
}

impl KeyRange {
    /// Whether no key can be in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        *key >= self.start && self.end.as_ref().is_none_or(|end| key < end)
    }

    pub(super) fn bounds(&self) -> (Bound<&Key>, Bound<&Key>) {
        (Bound::Included(&self.start), self.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// What is left of the range from this key of it on, in this order.
    pub(super) fn from(&self, key: &Key, order: Order) -> Self {
        match order {
            Order::Ascending => Self { start: key.clone(), end: self.end.clone() },
            Order::Descending => Self { start: self.start.clone(), end: Some(reads::after(key)) },
        }
    }

    /// What is left of the range after this key of it, in this order.
    pub(super) fn after(&self, key: &Key, order: Order) -> Self {
        match order {
            Order::Ascending => Self { start: reads::after(key), end: self.end.clone() },
            Order::Descending => Self { start: self.start.clone(), end: Some(key.clone()) },
        }
    }
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// From the first key on.
    Ascending,
    /// From the last key on.
    Descending,
}

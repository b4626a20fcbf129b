//! Ranges of the store.

pub(crate) mod piece;
pub(crate) mod scan;

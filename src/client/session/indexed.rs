//! A result, and its position in the log.

use crate::types::Index;

/// A result, and its position in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Indexed<T> {
    /// For a command, its entry, which can serve as a fencing token. For a query, the last entry that the answer
    /// reflects.
    pub index: Index,
    /// The result.
    pub value: T,
}

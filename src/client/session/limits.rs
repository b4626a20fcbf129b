//! How many calls of a session can be unanswered.

/// Maximum number of unanswered writes in a session. It is below the default of the cluster's `max_unacknowledged`.
pub const MAX_UNANSWERED_WRITES: usize = 256;
/// Maximum total size of unanswered writes, in bytes. A write counts as at least 32 KiB, so that
/// [`MAX_UNANSWERED_WRITES`] fit.
pub const MAX_UNANSWERED_BYTES: usize = 8 << 20;
/// Maximum number of unanswered queries in a session.
pub const MAX_UNANSWERED_QUERIES: usize = 256;

//! How many calls of a session can be unanswered.

/// Most unanswered writes of a session. Below `max_unacknowledged` in a cluster's default settings.
pub const MAX_UNANSWERED_WRITES: usize = 256;
/// Most bytes of unanswered writes. A write counts as at least 32 KiB, so that [`MAX_UNANSWERED_WRITES`] fit.
pub const MAX_UNANSWERED_BYTES: usize = 8 << 20;
/// Most unanswered queries of a session.
pub const MAX_UNANSWERED_QUERIES: usize = 256;

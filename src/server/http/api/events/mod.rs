//! Events that leave a cluster, and webhooks that arrive at it.

pub(super) mod large_entries;
pub(super) mod streams;
pub(super) mod webhooks;

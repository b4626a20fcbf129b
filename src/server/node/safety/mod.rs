//! Guards against a faulty environment: a full or slow disk, damaged data, and an engine that computes other outcomes.

pub(super) mod disk_latency;
pub(super) mod disk_space;
pub(super) mod replay;
pub(super) mod scrub;

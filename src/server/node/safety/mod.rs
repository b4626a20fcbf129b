//! Guards against a faulty environment: a full or slow disk, and damaged data.

pub(super) mod disk_latency;
pub(super) mod disk_space;
pub(super) mod scrub;

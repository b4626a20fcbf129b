//! Guards against a faulty environment: a full disk, and damaged data.

pub(super) mod disk_space;
pub(super) mod scrub;

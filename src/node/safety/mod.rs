//! Guards against a faulty environment: a wrong clock, a full disk, files that were rolled back, and damaged data.

pub(super) mod clock;
pub(super) mod disk_space;
pub(super) mod scrub;
pub(super) mod store_histories;

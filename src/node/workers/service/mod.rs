//! Runs services.

pub(in crate::node) mod live_queries;
mod read_set_index;
pub(in crate::node) mod usage;

//! Runs backends.

pub(in crate::node) mod build;
pub(in crate::node) mod capture;
pub(in crate::node) mod query_batch;
pub(in crate::node) mod query_machine;
pub(in crate::node) mod query_machines;
pub(in crate::node) mod read_ahead;
pub(in crate::node) mod snapshot;

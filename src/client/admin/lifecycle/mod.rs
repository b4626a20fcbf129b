//! The beginning and the end of a cluster.

pub(in crate::client) mod creation;
mod deletion;

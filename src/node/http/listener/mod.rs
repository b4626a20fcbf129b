//! The TCP listener: connections, their limits and their timeouts.

pub(in crate::node) mod bodies;
pub(super) mod connections;
pub(super) mod counted;
pub(super) mod open_files;
pub(in crate::node) mod server;

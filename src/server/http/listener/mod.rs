//! The TCP listener: connections, their limits and their timeouts.

pub(crate) mod bodies;
pub(super) mod connections;
pub(super) mod counted;
pub(super) mod open_files;
pub(crate) mod server;

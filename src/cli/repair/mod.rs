//! The commands for nodes that are lost or stopped.

pub(super) mod replace;
pub(super) mod store;

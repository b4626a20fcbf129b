//! Nodes in this process.

pub(crate) mod cluster;
pub(crate) mod replays;

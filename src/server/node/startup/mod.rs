//! Starts a node, and keeps its certificates current afterwards.

pub(super) mod certificates;
pub(super) mod check;
mod revocation_lists;
pub(super) mod start;
mod store_events;
mod tunnels;

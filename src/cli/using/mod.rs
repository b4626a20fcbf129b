//! The commands that call a cluster, and read or write its data.

pub(super) mod bench;
pub(super) mod call;
pub(super) mod data;
pub(super) mod events;
mod follow;
pub(super) mod kv;
pub(super) mod raw;
pub(super) mod session;
pub(super) mod timers;

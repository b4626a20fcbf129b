//! Administration of clusters and fleets.

pub(super) mod archive;
pub(super) mod backup;
pub(super) mod cluster_admin;
pub(super) mod data;
pub(super) mod erasure;
pub mod fleet;
mod hand_over;
pub(super) mod lifecycle;
pub(super) mod logs;
mod may_stop;
mod membership;
mod operations;
pub(super) mod outbound;
mod settings;
mod shorthands;
pub(crate) mod status_poll;
mod timers;
mod upgrade;

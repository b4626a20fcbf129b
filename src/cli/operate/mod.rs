//! The commands that create, inspect and change clusters, and those for a [`node`].

pub(super) mod access;
pub(super) mod backup;
pub(super) mod create;
pub(super) mod erase;
pub(super) mod fleet;
pub(super) mod hand_over;
pub(super) mod health;
pub(super) mod lifecycle;
pub(super) mod list;
pub(super) mod logs;
pub(super) mod members;
pub(super) mod namesakes;
pub(super) mod node;
pub(super) mod outbound;
pub(super) mod restore;
pub(super) mod rotate_seed;
pub(super) mod settings;
pub(super) mod status;
pub(super) mod upgrade;

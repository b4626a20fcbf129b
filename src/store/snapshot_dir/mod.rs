//! The snapshot directory, where the two kinds of component meet.
//!
//! To Raft, a backend's snapshot file (`store::snapshot`) and a service's checkpoint (`store::state`) are both just
//! snapshots. `snapshots` is the handle that offers both, `reader` reads either, and `services` converts between them.
//! `owner` ties the directory to its node.

mod damage;
#[cfg(feature = "server")]
mod older;
pub(super) mod owner;
pub(super) mod reader;
pub(super) mod scrub;
pub(super) mod services;
pub(super) mod snapshots;

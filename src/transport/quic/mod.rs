//! QUIC endpoints and connections: dialing, accepting, limits and tuning.

#[cfg(feature = "server")]
mod congestion;
pub(super) mod connection;
pub(super) mod dial;
pub(super) mod endpoint;
pub(super) mod handshake;
pub(super) mod keyring;
pub(super) mod limits;
pub(super) mod peer;
pub(super) mod probe;
pub(super) mod process_watch;
pub(super) mod resolve;
pub(super) mod runtimes;
#[cfg(feature = "server")]
pub(super) mod saturation;
mod task_group;
pub(super) mod tuning;
pub(super) mod tunnel;

//! Nodes that run in this process, for `zraft demo` and `zraft dev`.
//!
//! - [`LocalCluster`] starts and stops them, and issues their certificates.
//! - [`bind`] and [`bind_any`] open their sockets.
//! - [`Replays`] recognizes the output that their replicas repeat.

mod cluster;
mod error;
mod ports;
mod replays;

pub(crate) use cluster::{ADMIN, LocalCluster, LocalHttp, PEER_NAME};
pub(crate) use error::LocalError;
pub(crate) use ports::{bind, bind_any};
pub(crate) use replays::Replays;

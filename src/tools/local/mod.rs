//! Nodes that run in this process, for `zraft demo`, `zraft dev` and the tests of applications.
//!
//! - [`LocalCluster`] starts and stops them, and issues their certificates.
//! - [`bind`] and [`bind_any`] open their sockets.
//! - [`Replays`] recognizes the output that their replicas repeat.

mod certificates;
mod cluster;
mod config;
mod error;
mod ports;
mod replays;

pub(crate) use cluster::{ADMIN, LocalCluster, PEER_NAME};
pub(crate) use config::{LocalConfig, LocalHttp};
pub(crate) use error::LocalError;
pub(crate) use ports::{bind, bind_any};
pub(crate) use replays::Replays;

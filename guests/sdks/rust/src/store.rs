//! The cluster's state: a key-value store, ordered bytewise by key. [`Table`](crate::Table) is a more convenient,
//! typed layer on top.
//!
//! In tests this is the store of a [`testing::Cluster`](crate::testing::Cluster).

pub use crate::bindings::zraft::service::store::{Key, Lifetime, Order, Page, Range, SessionId, Value};
#[cfg(target_arch = "wasm32")]
pub use crate::bindings::zraft::service::store::{get, lifetime_of, scan, set_lifetime};
pub use crate::keyspace::watch::raw::{delete, delete_range, put, put_for};
#[cfg(not(target_arch = "wasm32"))]
pub use crate::testing::host::{get, lifetime_of, scan, set_lifetime};

//! The host's store. Open scans do not see these writes, so only `watch` uses them.

pub(crate) use crate::bindings::zraft::service::store::{Lifetime, Order, Page, Range};
#[cfg(target_arch = "wasm32")]
pub(crate) use crate::bindings::zraft::service::store::{delete, delete_range, get, put, put_for, scan};
#[cfg(not(target_arch = "wasm32"))]
pub(crate) use crate::testing::host::{delete, delete_range, get, put, put_for, scan};

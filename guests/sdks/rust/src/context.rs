//! The context of the current call: its time, its caller and new IDs. It is the same on every replica.
//!
//! The description decides who may call a function. Which rows a caller may see is up to the function:
//!
//! ```
//! use zraft_service::{Table, context};
//!
//! zraft_service::describe! {
//!     const INVOICES: Table<(String, u64), String> = Table::new("invoices");
//!
//!     query invoice: claim("tenant");
//! }
//!
//! fn invoice(id: u64) -> Option<String> {
//!     // Administrators may call this too, and have no claims.
//!     let tenant = context::claim("tenant").into_iter().next()?;
//!     INVOICES.get((tenant, id))
//! }
//! # let mut cluster = zraft_service::testing::Cluster::of(DESCRIPTION);
//! # cluster.run(|| INVOICES.put(("acme", 1), &"nails".to_owned()));
//! # let mut as_tenant = |tenant| cluster.client().user("ann").claim("tenant", tenant).query(|| invoice(1));
//! # assert_eq!((as_tenant("acme"), as_tenant("zenith")), (Some("nails".to_owned()), None));
//! ```

pub use crate::bindings::zraft::service::context::{CallerKind, LogLevel, SessionId};
#[cfg(target_arch = "wasm32")]
pub use crate::bindings::zraft::service::context::{
    caller, cancel_timer, claim, config, index, log, next_id, now_ms, session, set_timer, user,
};
#[cfg(not(target_arch = "wasm32"))]
pub use crate::testing::host::{
    caller, cancel_timer, claim, config, index, log, next_id, now_ms, session, set_timer, user,
};

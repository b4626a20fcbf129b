//! Services: components that consist of functions over a store that the host keeps.
//!
//! Unlike a backend, a [`Service`] has no state in the component's memory. Each call runs in a fresh instance, as a
//! [`Transaction`] that is rolled back if the call fails or returns an error.
//!
//! - `state`: the ordered keys and values, with copy-on-write snapshots.
//! - `call`: one command or query, and its transaction, within `limits`.
//! - `data`: indexes, exports and imports, for a service with a description.
//! - `outside`: events, requests to endpoints, and webhooks.
//! - `upgrade`: takes over the data of an earlier version.
//! - `factory` starts a service, `instance` applies its commands, and `view` answers its queries. `events` expires keys
//!   and fires timers.
//!
//! Everything here must be deterministic. No result may depend on which layer holds a key, on how commands are batched,
//! or on anything outside the log.
//!
//! # Descriptions
//!
//! A description belongs to the component, so every replica knows it without storing it.
//!
//! - **Callers.** The node that a client reaches verifies its token, and puts the claims that the description names
//!   into the command. Each replica then applies the function's rule (`service/call/authorization.rs`), so there is one
//!   check for every way in, and a replay decides alike.
//! - **Indexes.** The *catalog* is the part of the state that lists the host's indexes (`service/data/catalog.rs`).
//!   Every write of a row maintains them (`service/data/indexes.rs`), including those that only the next component will
//!   read.
//! - **Upgrades.** `service/upgrade/plan.rs` compares two descriptions, and `switch.rs` carries the plan out at the
//!   entry of the upgrade. Before that, the client has new indexes filled by ordinary entries
//!   (`service/upgrade/preparation.rs`). The switch does whatever they have left, so its correctness does not depend on
//!   them, and no leader has to remember a job. The catalog records the names of the migrations that have run.
//! - **`zraft data`** reads a view of the state on a thread of its own (`node/rpc/administration`). An import is a
//!   series of atomic commands, in which the component reads and converts each row (`service/data/import`). Only the
//!   client converts to and from JSON, by the versions and types that the lines state (`description/lines.rs`).

mod call;
mod data;
mod error;
mod events;
mod factory;
mod housekeeping;
mod instance;
pub mod limits;
mod outside;
mod rewind;
mod state;
#[doc(hidden)]
pub mod testing;
mod timer_pace;
mod upgrade;
mod view;

#[cfg(test)]
mod tests;

pub use crate::protocol::outbound::UnknownReason;
pub use crate::protocol::{INTERFACE_CHANGED, Lifetime};
pub(crate) use call::authorization::admits;
pub use call::changes::{DIGEST, split_changes};
pub use call::component::ViewAnswer;
pub use call::functions::{Completed, Functions, Invocation, Returned};
pub use call::ids::{IDS_PER_MS, MAX_ID, first_id_at};
pub use call::trace::Trace;
pub use call::transaction::{CallContext, Page, Transaction};
pub use data::reads::DataSink;
pub use error::StoreError;
pub use factory::{ServiceFactory, VERSION};
pub use instance::{Service, StateUsage};
pub use outside::requests::PendingRequest;
pub use state::State;
pub use state::base::{Base, Change, Scratch};
pub use state::key_range::{KeyRange, Order};
pub use state::layout::is_of_indexes;
pub use state::snapshot::{BaseReader, read_entries};
pub use view::View;

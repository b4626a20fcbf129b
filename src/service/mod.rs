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

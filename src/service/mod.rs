//! Services: components whose authors write functions, over a store that the host keeps.
//!
//! Unlike a backend, a [`Service`] has no state in the component's memory. Each call runs in a fresh instance, as a
//! [`Transaction`] that is rolled back if the call fails or returns an error.
//!
//! - `state`: the ordered keys with their values, and a copy of them in an instant. `layout` says what they mean. Most of
//!   them are in a database of the node, a [`Base`]. The rest is in layers above it (`layer`, `spill`), which `merge`
//!   reads as one, skipping what they have deleted (`ranges`).
//! - `transaction`: what a call reads and writes, within the limits of `limits`. `overlay` holds the changes until they
//!   take effect.
//! - `functions`: the interface to whatever runs the component.
//! - `factory` starts a service, and `view` answers its queries.
//! - `instance`: applies commands. `events` ends lifetimes and fires timers, `migration` has a component change the data
//!   of an earlier one, `snapshot` makes bytes of the state.
//!
//! Replicas must agree on everything here, so nothing may depend on which layer of the state has a key, on how commands
//! are split into batches, or on anything outside of the log.

mod base;
mod calls;
mod changes;
mod error;
mod events;
mod factory;
mod functions;
mod instance;
mod key_range;
mod layer;
mod layout;
mod lifetimes;
pub mod limits;
mod map;
mod map_key;
mod merge;
mod migration;
mod overlay;
mod ranges;
mod reads;
mod snapshot;
mod spill;
mod state;
#[doc(hidden)]
pub mod testing;
mod timers;
mod transaction;
mod view;

#[cfg(test)]
mod tests;

pub use crate::protocol::INTERFACE_CHANGED;
pub use base::{Base, Change, Scratch};
pub use calls::ViewAnswer;
pub use changes::DIGEST;
pub use error::StoreError;
pub use factory::{ServiceFactory, VERSION};
pub use functions::{Completed, Functions, Invocation, Returned};
pub use instance::{Service, StateUsage};
pub use key_range::{KeyRange, Order};
pub use layout::Lifetime;
pub use snapshot::{BaseReader, read_entries};
pub use state::State;
pub use transaction::{CallContext, Page, Transaction};
pub use view::View;

//! Services: components that consist of functions over a store that the host keeps.
//!
//! Unlike a backend, a [`Service`] has no state in the component's memory. Each call runs in a fresh instance, as a
//! [`Transaction`] that is rolled back if the call fails or returns an error.
//!
//! - `state`: the ordered keys and values, with copy-on-write snapshots. `layout` defines the keys. Most of the data is
//!   in the node's database, a [`Base`], and the rest in layers above it (`layer`, `spill`). `merge` reads them as one,
//!   and skips their range tombstones (`ranges`). `gaps` spares new keys the search in the lower layers.
//! - `transaction`: the reads and writes of a call, within `limits`. `overlay` buffers the writes until they are
//!   committed. `ids` issues IDs.
//! - `functions`: the interface to the runtime that executes the component.
//! - `factory` starts a service, and `view` answers its queries.
//! - `instance` applies commands. `events` expires keys and fires timers, `upgrade` takes over the data of an earlier
//!   version, and `snapshot` serializes the state.
//! - For a service with a description: `authorization` decides who may call. `catalog` lists the indexes that the host
//!   keeps, `indexes` maintains them, and `preparation` builds new ones. `data_reads`, `data_writes` and `import`
//!   serve administrators, and `conversions` asks the component for what the description cannot say.
//!
//! Everything here must be deterministic. No result may depend on which layer holds a key, on how commands are batched,
//! or on anything outside the log.

mod authorization;
mod base;
mod calls;
mod catalog;
mod changes;
mod conversions;
mod data_reads;
mod data_writes;
mod error;
mod events;
mod factory;
mod footprint;
mod functions;
mod gaps;
mod housekeeping;
mod ids;
mod import;
mod indexes;
mod instance;
mod key_range;
mod layer;
mod layout;
mod lifetimes;
pub mod limits;
mod map;
mod map_key;
mod merge;
mod overlay;
mod preparation;
mod ranges;
mod reads;
mod small_bytes;
mod snapshot;
mod spill;
mod state;
#[doc(hidden)]
pub mod testing;
mod timers;
mod trace;
mod transaction;
mod upgrade;
mod view;

#[cfg(test)]
mod tests;

pub use crate::protocol::{INTERFACE_CHANGED, Lifetime};
pub use base::{Base, Change, Scratch};
pub use calls::ViewAnswer;
pub use changes::{DIGEST, split_changes};
pub use data_reads::DataSink;
pub use error::StoreError;
pub use factory::{ServiceFactory, VERSION};
pub use functions::{Completed, Functions, Invocation, Returned};
pub use ids::{IDS_PER_MS, MAX_ID, first_id_at};
pub use instance::{Service, StateUsage};
pub use key_range::{KeyRange, Order};
pub use layout::is_of_indexes;
pub use snapshot::{BaseReader, read_entries};
pub use state::State;
pub use trace::Trace;
pub use transaction::{CallContext, Page, Transaction};
pub use view::View;

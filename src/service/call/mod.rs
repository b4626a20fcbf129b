//! One call of a service.
//!
//! - `component` runs a command or a query, after `authorization` has decided who may call. `functions` is the
//!   interface to the runtime that executes it.
//! - `transaction` has the reads and writes that the call can make, and `overlay` buffers the writes until they are
//!   committed. `lifetimes`, `timers` and `ids` add to it.
//! - `reads`, `changes`, `footprint` and `trace` record what the call has done.

pub(super) mod authorization;
pub(super) mod changes;
pub(super) mod component;
pub(super) mod footprint;
pub(super) mod functions;
pub(super) mod ids;
pub(super) mod lifetimes;
pub(super) mod overlay;
pub(super) mod reads;
mod small_map;
pub(super) mod timers;
pub(super) mod trace;
pub(super) mod transaction;

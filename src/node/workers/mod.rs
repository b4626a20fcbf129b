//! Wasm workers: the threads that run the components of all peers, and what they run.
//!
//! Each peer has a [`MachineHost`](host::MachineHost) in the [`pool`]. It does one [`job`](job::MachineJob) at a
//! time, in the order in which the replica gives them, so queries and snapshots see the state that the replica means. A
//! peer has several machines, each with a component instance and so with a copy of the state:
//!
//! - the *main machine* applies the log ([`machine`]);
//! - the *query machine* answers queries ([`query_machine`]), and spares help it where these take long ([`query_machines`]);
//! - a *background machine* makes a snapshot, and another verifies it ([`snapshot`]). Most snapshots of small states
//!   come from the main machine instead ([`capture`]).
//!
//! To restore a large state takes seconds, so its machines are made on spare threads ([`build`]).
//!
//! The machine of a service needs only the first: it offers *views* of its state, which stay as they are while it goes on.
//! Queries are answered from them on all threads ([`view_task`]), and so [`live_queries`] are possible. Its state is in a
//! database, and a snapshot commits what has changed.
//!
//! With `isolation = "shared"`, the main machine does all that others would. A [`canary`] is one more machine, with another
//! component. A [`backup`] needs no machine of its own: it copies what the main machine could be rebuilt from.
//!
//! Workers report through the queue of the event loop and may have to wait for it. The event loop never waits for
//! workers.
//!
//! Threads are not bound to processors: that gains 5 to 10% on a machine of its own, but a node cannot know what else
//! runs there.

pub(super) mod backend;
pub(super) mod backup;
pub(super) mod canary;
pub(super) mod cpu_time;
pub(super) mod host;
pub(super) mod job;
pub(super) mod missing_component;
pub(super) mod pool;
pub(super) mod rebuild;
pub(super) mod service;
pub(super) mod task;

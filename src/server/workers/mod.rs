//! The threads that run the components of all peers, and the work that they do.
//!
//! Each peer has a [`MachineHost`](host::MachineHost) in the [`pool`]. The host runs one [`job`] at a time, in the
//! order in which the replica issues them, so queries and snapshots see the state that the replica intends. Slow work
//! becomes a [`task`] for another thread, and its result comes back as a job.
//!
//! A host has a [`common`] part, and a part for its kind of component: [`backend`] or [`service`]. Either kind of
//! machine can be rebuilt from its latest snapshot and the log ([`rebuild`]), which is also the basis of a [`canary`]
//! and of a [`backup`]. [`copies`] decides when a machine may be dropped.
//!
//! [`components`] has the compiled components of a node, [`service_state`] connects a service to its database, and
//! [`restoration`] builds a machine from a backup.
//!
//! Workers report through the event loop's queue and may block on it. The event loop never blocks on a worker.
//!
//! Threads are not pinned to CPUs. Pinning helps on a dedicated host, but a node cannot know what else runs there.

pub(crate) mod backend;
pub(crate) mod backup;
pub(crate) mod canary;
mod common;
pub(crate) mod components;
mod copies;
pub(crate) mod host;
pub(crate) mod job;
pub(crate) mod memory;
pub(crate) mod pool;
pub(crate) mod priority;
pub(crate) mod rebuild;
pub(crate) mod restoration;
pub(crate) mod service;
pub(crate) mod service_state;
mod task;

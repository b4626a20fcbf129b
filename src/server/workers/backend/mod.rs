//! Runs backends. A backend's state is in the memory of its instance, so anything that runs beside the log needs an
//! instance of its own, with a copy of the state:
//!
//! - The *main machine* applies the log ([`host`]). Its thread does nothing else, except take [`images`].
//! - A *query machine* answers queries ([`queries`], [`query_machine`]). Spares join it while queries are slow
//!   ([`query_machines`]).
//! - A [`snapshot`] is written from an image. Where it is not exact, temporary machines write and check it
//!   ([`serde_snapshots`]).
//! - Another temporary machine tries whether an upgrade or a hand-over would keep the state ([`trial`]).
//!
//! Other threads [`build`] these machines from an image, or else from the snapshot and the log. With
//! `isolation = "shared"`, the main machine also answers queries and writes snapshots.

pub(crate) mod build;
mod cpu_stopwatch;
mod damage;
mod hand_over;
pub(super) mod host;
pub(super) mod images;
mod queries;
pub(super) mod query_batch;
pub(super) mod query_machine;
pub(super) mod query_machines;
mod read_ahead;
mod restore;
mod samples;
pub(crate) mod serde_snapshots;
pub(crate) mod snapshot;
pub(crate) mod trial;
mod waiting_queries;

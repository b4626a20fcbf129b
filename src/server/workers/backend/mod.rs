//! Runs backends. A backend's state is in the memory of its instance, so anything that runs beside the log needs an
//! instance of its own, with a copy of the state:
//!
//! - The *main machine* applies the log ([`host`]).
//! - A *query machine* answers queries ([`queries`], [`query_machine`]). Spares join it while queries are slow
//!   ([`query_machines`]).
//! - One temporary machine writes a [`snapshot`], and another verifies it. Most snapshots of small states come from the
//!   main machine instead ([`capture`]).
//! - Further temporary machines try whether snapshots reproduce the backend ([`reproducibility`]).
//!
//! Restoring a large state takes seconds, so such machines are built on other threads ([`build`]). With
//! `isolation = "shared"`, the main machine does everything.

pub(crate) mod build;
pub(crate) mod capture;
mod cpu_stopwatch;
mod damage;
pub(super) mod host;
mod queries;
pub(super) mod query_batch;
pub(super) mod query_machine;
pub(super) mod query_machines;
mod read_ahead;
pub(crate) mod reproducibility;
mod restore;
pub(crate) mod snapshot;
mod waiting_queries;

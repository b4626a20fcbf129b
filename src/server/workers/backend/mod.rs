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
//!
//! # Copies
//!
//! An image is a plain copy of the instance's memory and globals, and of the machine around it (`machine/image.rs`).
//!
//! - `workers/copies.rs` says what could rebuild the main machine, and so which copies may be dropped.
//! - Hooks that are appended to the component reach its globals and handles, and cost calls nothing
//!   (`wasm/instrument`).
//! - `workers/backend/images.rs` decides when an image is taken and kept, and when the query machine loads one instead
//!   of repeating the commands.
//! - Writing a state can take several times its memory, so an instance gets headroom meanwhile. A leader gets less of
//!   that, and less fuel, than any follower or replay (`wasm/budget.rs`).
//!
//! # The life of a snapshot
//!
//! 1. The replica requests one when the size of the log makes it due (`replica/snapshot_schedule`), and the host for
//!    other reasons. All replicas take the former at the same entries, so any of them can continue a transfer that
//!    another began.
//! 2. Another thread encodes an image (`wasm/instance/format.rs`). Without room for one, the main instance is written.
//!    Below level 10, the backend writes its own form, which is checked by a restore
//!    (`workers/backend/serde_snapshots`).
//! 3. Once the file is synced, the log refers to it, and can be compacted.
//! 4. A follower that needs compacted entries receives the file at a limited rate (`node/snapshot_transfer`).

pub(crate) mod build;
mod cpu_stopwatch;
mod damage;
mod hand_over;
pub(super) mod host;
pub(super) mod images;
pub(super) mod queries;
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

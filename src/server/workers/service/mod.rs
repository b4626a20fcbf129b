//! Runs services. The host keeps a service's state: most of it in a database, and the latest changes in memory.
//!
//! A service needs only one machine ([`host`]). Any thread can answer a [`query`] from a copy-on-write view of its
//! state, which also makes [`live_queries`] cheap. Its snapshots are [`checkpoints`]: commits of the changes to the
//! database ([`commit`]), from which the machine is later restored ([`restore`]). If the database is damaged, the peer
//! gets a new state from the leader ([`lost_state`]). [`prefetch`] reads ahead in a state that exceeds the memory.
//!
//! Each state has a database of its own, so deleting a cluster frees its space, and damage affects one peer.
//!
//! # Checkpoints
//!
//! 1. Each peer has a redb database with the state as of one entry: a *checkpoint* (`store/state/checkpoint.rs`). Later
//!    changes are in the log, and in copy-on-write layers in memory (`service/state`).
//! 2. A snapshot is the next checkpoint. At its entry the changes are frozen, and a commit thread writes them in one
//!    transaction while commands continue (`workers/service/checkpoints.rs`). Entries are held back while too many
//!    changes are in memory, and a batch ends once it has done enough work (`machine/transactional.rs`).
//! 3. A restart opens the database and applies the log after it. A checkpoint is valid even if the log does not refer
//!    to it yet, because no entry is applied before it is durable.
//! 4. Backups read the database like a snapshot. For a transfer it is exported to a temporary file, which the receiver
//!    imports into a database of its own.
//!
//! # Queries
//!
//! The answers to queries are not ordered with a session's other events. A query that has read a stale time runs again
//! after a new entry (`replica/present.rs`). A live query ends if its peer has had no leader for three election
//! timeouts, is in quarantine or has fallen behind. Its client then asks another peer.

pub(crate) mod checkpoints;
pub(super) mod commit;
pub(super) mod host;
pub(crate) mod live_queries;
mod lost_state;
mod prefetch;
pub(super) mod query;
mod restore;
pub(crate) mod usage;

//! Runs services. The host keeps a service's state: most of it in a database, and the latest changes in memory.
//!
//! A service needs only one machine ([`host`]). Any thread can answer a [`query`] from a copy-on-write view of its
//! state, which also makes [`live_queries`] cheap. Its snapshots are [`checkpoints`]: commits of the changes to the
//! database ([`commit`]), from which the machine is later restored ([`restore`]). If the database is damaged, the peer
//! gets a new state from the leader ([`lost_state`]). [`prefetch`] reads ahead in a state that exceeds the memory.

pub(crate) mod checkpoints;
pub(super) mod commit;
pub(super) mod host;
pub(crate) mod live_queries;
mod lost_state;
mod prefetch;
pub(super) mod query;
mod restore;
pub(crate) mod usage;

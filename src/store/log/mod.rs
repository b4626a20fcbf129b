//! The Raft logs of all peers of a node: a write-ahead log in front of one redb database.

pub(super) mod database;
pub(super) mod engine;
pub(super) mod entry_locations;
pub(super) mod flusher;
pub(super) mod format;
pub(super) mod high_water_mark;
pub(super) mod manifest;
pub(super) mod offline_changes;
pub(super) mod queue;
pub(super) mod read_only;
pub(super) mod recovery;
pub(super) mod space_usage;
pub(super) mod view;
pub(super) mod wal;
pub(super) mod writer;

//! The Raft logs of all peers on a node: a write-ahead log in front of one redb database.
//!
//! The unit of storage is the commit batch (`format`). A batch is appended to the `wal`, and the `flusher` later copies
//! many batches at once to the `database`, one row per batch. A row per entry would touch one page of the tree for each
//! peer; a row per batch keeps every commit at the right edge of a single tree.
//!
//! Two indexes live in memory: where each entry is (`entry_locations`), and how much of each batch is still needed
//! (`space_usage`). `recovery` rebuilds them from the batches on open. Readers use a `view`, which advances with each
//! commit. `manifest` and `high_water_mark` detect a lost file and a lost commit.

pub(super) mod database;
pub(super) mod entry_locations;
pub(super) mod flusher;
pub(super) mod format;
pub(super) mod high_water_mark;
pub(super) mod manifest;
pub(super) mod offline_changes;
pub(super) mod read_only;
pub(super) mod recovery;
pub(super) mod space_usage;
pub(super) mod view;
pub(super) mod wal;

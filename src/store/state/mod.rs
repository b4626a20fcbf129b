//! The states of services. Each peer that runs a service keeps its state in a redb `database`.
//!
//! The database holds the state as of one log entry, a `checkpoint`; the log holds everything after it.
//! [`Checkpoint::commit`](checkpoint::Checkpoint::commit) writes the changes since then in one transaction, which
//! creates the next checkpoint. Older checkpoints stay readable, so calls and backups (`reader`) never wait for a
//! commit.
//!
//! - `open` shares each open database between its users, and replaces it when a whole new state arrives. `closing` lets
//!   threads wait for the old file.
//! - `changes` writes rows, `sealed` is the checksum of each, and `request_ids` the table of remembered writes.
//! - `compaction` reclaims disk space, and `scratch` holds the changes of a migration.
//! - `damage` records and reports damage, and the `scrub` searches for it.

mod changes;
pub(super) mod checkpoint;
pub(super) mod closing;
pub(super) mod compaction;
pub(super) mod damage;
pub(super) mod database;
pub(super) mod open;
pub(super) mod reader;
pub(super) mod request_ids;
pub(super) mod scratch;
pub(super) mod scrub;
pub(super) mod sealed;

//! The commands that run a cluster's past: `zraft replay`, `zraft bisect` and `zraft create --at`.
//!
//! - `source` opens what the user has named, and `workspace` runs the command on a thread of its own.
//! - `summary` chooses among the archives of a name.
//! - `times` parses moments, and `moment` reports the entry that was chosen.
//! - `replay` has the flags. `calls`, `deleted`, `state` and `compare` are its uses, and `records` and `text` format their
//!   output.

pub(super) mod archive;
mod bisect;
mod calls;
mod compare;
mod deleted;
mod moment;
mod query;
mod records;
mod replay;
mod restore;
mod source;
mod state;
mod summary;
mod text;
mod times;
pub(super) mod workspace;

pub(super) use bisect::Bisect;
pub(super) use replay::ReplayCommand;
pub(super) use restore::{Replayed, Restored, supported_level, with_moment};
pub(super) use source::{ReadingFlags, find_archives, is_archive, summarize};
pub(super) use state::export_backup;
pub(super) use summary::Summary;
pub(super) use times::{parse_duration, parse_moment};

//! Snapshot files: their format, and how they are written, read, received and archived.

pub(super) mod archive;
pub(super) mod format;
pub(super) mod reader;
pub(super) mod receiver;
pub(super) mod snapshots;

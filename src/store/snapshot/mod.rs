//! Snapshot files, which hold the state of a backend.
//!
//! A file has a header and checksummed blocks (`format`), and is named after its log position (`names`). The `writer`
//! creates it atomically, the `reader` verifies it while reading, the `receiver` fetches it from another node in
//! resumable steps, and the `archive` keeps copies of older ones.

pub(super) mod archive;
pub(super) mod format;
pub(super) mod names;
pub(super) mod reader;
pub(super) mod receiver;
pub(super) mod writer;

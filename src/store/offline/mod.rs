//! Checks and changes the files of a stopped node.

pub(super) mod check;
pub(super) mod copied_log;
pub(super) mod directory_check;
pub(super) mod editing;
pub(super) mod listing;

//! The parts of the chaos harness (`tests/chaos`) that need neither root nor a node. `tests/server/chaos` tests them.

pub mod check;
pub mod clock;
pub mod copies;
pub mod history;
pub mod plan;
pub mod report;
pub mod rules;
pub mod timeline;

//! Runs the clients and the checkers of the chaos harness without root, against nodes that are healthy, killed or paused.

mod plain;
// The clients need `zraft`, so they cannot be in the support crate.
#[path = "../../chaos/work/mod.rs"]
#[allow(dead_code, reason = "only the harness uses all of it")]
pub mod work;

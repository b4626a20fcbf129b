//! Tests the parts of the chaos harness that do not need root: the checkers on small histories, the report, the plan,
//! the router's rules, and the clients against nodes that are healthy, killed or paused.
//!
//! These tests are part of `tests/server`, so that other tests can run while they wait.

mod brute_force;
mod events;
mod plain;
mod plans;
mod reported;
mod seats;
mod sessions;
// The clients need `zraft`, so they cannot be in the support crate.
#[path = "../../chaos/work/mod.rs"]
#[allow(dead_code, reason = "only the harness uses all of it")]
pub mod work;

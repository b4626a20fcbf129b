//! Tests the parts of the chaos harness that do not need root: the checkers on small histories, the report, the plan,
//! the router's rules, and the clients against nodes that are healthy, killed or paused.
//!
//! These tests are compiled into `tests/server`, so that other tests can run while they wait.
#![allow(dead_code, reason = "only the harness uses all of it")]

mod brute_force;
#[path = "../check/mod.rs"]
pub mod check;
#[path = "../clock.rs"]
mod clock;
#[path = "../copies.rs"]
mod copies;
#[path = "../history.rs"]
pub mod history;
mod plain;
#[path = "../plan.rs"]
mod plan;
mod plans;
#[path = "../report/mod.rs"]
mod report;
mod reported;
#[path = "../net/rules.rs"]
mod rules;
mod seats;
mod sessions;
#[path = "../shell.rs"]
pub mod shell;
#[path = "../timeline.rs"]
pub mod timeline;
#[path = "../work/mod.rs"]
pub mod work;

//! Upgrades between services: the new component takes over the state only if it will read all of it right.
//!
//! - `plan` compares the descriptions, and decides what to do and what to refuse.
//! - `report` presents it to the operator, with an `estimate` of how long calls will wait, and with what
//!   changes for the `outside`.
//! - `leftovers` finds data that the new description does not cover.
//! - `switch` does all that the plan needs, atomically, at the entry of the upgrade. It takes over what a
//!   [preparation] has done in earlier entries, but does not depend on it.
//! - `rows` has the steps that pass over a table, and `migration` runs the author's own steps.

mod estimate;
mod leftovers;
mod migration;
mod outside;
mod plan;
pub(super) mod preparation;
mod report;
mod rows;
mod switch;
mod workspace;

pub(super) use leftovers::{groups, has_rows};
pub(super) use plan::{Plan, Target};
pub(super) use switch::{FailingTimers, switch};

//! Tests the parts of the chaos harness that need no node: the checkers on small histories, the report, the plan, and the
//! router's rules.

mod accounts;
mod brute_force;
mod events;
mod plans;
mod reported;
mod seats;
mod sessions;

//! The commands for a fleet as a whole: `zraft nodes`, `forget`, `drain` and `rebalance`.

mod execution;
pub(in crate::cli) mod moves;
pub(in crate::cli) mod nodes;

//! Admission control: work waits in front of the log, where it can still be dropped.
//!
//! Every replica must apply an entry, even if its client has long given up. So a leader proposes only as many writes as
//! its machine applies in a short time (`window`), judged by what earlier ones have cost (`costs`). The others wait, and
//! their clients take turns (`fair_queue`). A client whose requests keep crashing the component also waits while the
//! machine is idle (`debts`, `held_queries`).

mod costs;
mod debts;
mod fair_queue;
mod held_queries;
mod window;

pub(super) use debts::{Activities, Activity, Crash};
pub(crate) use fair_queue::FairQueue;
pub use fair_queue::Origin;
pub(super) use held_queries::HeldQueries;
pub(super) use window::Window;

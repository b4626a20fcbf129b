//! Records of the faults that were applied.

use std::time::Duration;

/// An applied fault. Times are since the start of the run.
#[derive(Clone, Debug)]
pub struct FaultRecord {
    pub kind: &'static str,
    pub nodes: Vec<usize>,
    pub from: Duration,
    pub to: Duration,
    /// Evidence that it had an effect, such as "412 packets dropped" or "new leader 2". Empty if there is none.
    pub proof: String,
}

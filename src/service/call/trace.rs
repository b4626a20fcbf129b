//! Traces: the writes of an entry, for a replay.
//!
//! Keeping a view of the state at each entry makes every write copy its path in the state. With the traces, a single older
//! view can [follow](crate::service::View::advance) instead, and only when it is needed.

use crate::service::call::overlay::Writes;

/// What an entry has committed, in order.
#[derive(Debug, Default)]
pub struct Trace {
    pub(in crate::service) writes: Vec<Writes>,
    /// The names of the timers that were run, as opposed to cancelled.
    pub fired: Vec<String>,
}

impl Trace {
    /// The names of the timers that were set or removed. The changed keys of an entry do not name them.
    pub fn timers(&self) -> impl Iterator<Item = String> {
        self.writes.iter().flat_map(Writes::timers)
    }
}

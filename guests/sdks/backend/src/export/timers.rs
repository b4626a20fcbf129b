//! The optional `timers` interface.

use super::{Component, with_state};
use crate::bindings::timers::exports::zraft::backend::timers;
use crate::{Apply, Timers};

impl<B: Timers> timers::Guest for Component<B> {
    fn next() -> Option<u64> {
        with_state(|backend: &mut B| backend.next_due_ms())
    }

    fn due(index: u64, time_ms: u64) -> Vec<Vec<u8>> {
        let mut at = Apply::at(index, time_ms);
        with_state(|backend: &mut B| backend.due(&mut at));
        at.into_changed()
    }
}

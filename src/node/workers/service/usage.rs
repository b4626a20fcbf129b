//! Passes the size of a service's state from its machine to the event loop, which reads it for status and metrics. An event
//! for each change would double the events of a busy cluster.

use std::sync::{Arc, Mutex, PoisonError};

use crate::machine::StateUsage;

/// What the state of a peer's service held after the machine's latest job. None for other backends, and before the machine
/// has started. The lock is held only to copy the value.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct SharedUsage(Arc<Mutex<Option<StateUsage>>>);

impl SharedUsage {
    pub(in crate::node) fn get(&self) -> Option<StateUsage> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::node::workers) fn set(&self, usage: StateUsage) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(usage);
    }
}

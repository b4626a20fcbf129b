//! Shares the size of a service's state with the event loop, which reads it for status and metrics. Sending an event
//! for each change would double the events of a busy cluster.

use std::sync::{Arc, Mutex, PoisonError};

use crate::machine::StateUsage;

/// The size of a service's state after the latest job. `None` for a backend, and before the machine has started. The
/// lock is held only to copy the value.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedUsage(Arc<Mutex<Option<StateUsage>>>);

impl SharedUsage {
    pub(crate) fn get(&self) -> Option<StateUsage> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::server::workers) fn set(&self, usage: Option<StateUsage>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = usage;
    }
}

//! Views: the state of a service at one entry, for queries that run concurrently with later commands.

use bytes::Bytes;

use crate::component::{Caller, Fault, Moment};
use crate::protocol::TimerInfo;
use crate::service::calls::Component;
use crate::service::overlay::Overlay;
use crate::service::{State, ViewAnswer};

/// An immutable snapshot of a service's state. Any number of threads can use it at the same time.
pub struct View {
    component: Component,
    state: State,
}

impl View {
    pub(super) fn new(component: Component, state: State) -> Self {
        Self { component, state }
    }

    /// Answers a query. `at` is the last entry that the view reflects.
    ///
    /// # Errors
    /// [`Fault`] if the call did not return. The view remains usable.
    pub fn query(&self, at: Moment, caller: &Caller, request: &Bytes) -> Result<ViewAnswer, Fault> {
        self.component.query(&self.state, at, caller.clone(), request)
    }

    /// Lists up to `limit` timers in the order of their names, starting after the name `after`.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read them.
    pub fn timers(&self, after: Option<&str>, only_failing: bool, limit: usize) -> Result<Vec<TimerInfo>, Fault> {
        Ok(Overlay::new(self.state.clone()).timers(after, only_failing, limit)?)
    }
}

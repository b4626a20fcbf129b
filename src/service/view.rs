//! Views: the state of a service at one entry, for queries that run concurrently with later commands.

use bytes::Bytes;

use crate::component::{Caller, Fault, Moment};
use crate::description::Description;
use crate::interface::Call;
use crate::protocol::{DataRead, TimerInfo};
use crate::service::calls::Component;
use crate::service::data_reads::{DataReader, DataSink};
use crate::service::overlay::Overlay;
use crate::service::{State, StoreError, ViewAnswer, authorization};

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

    /// Checks whether a caller may call the function of a query, so that it may get an answer that another caller's run
    /// has produced.
    ///
    /// # Errors
    /// The refusal that the caller's own query would get.
    pub fn check_caller(&self, caller: &Caller, request: &Bytes) -> Result<(), String> {
        let function = Call::decode(request).map(|call| call.function).unwrap_or_default();
        authorization::check_caller(self.component.functions.interface(), &function, caller)
    }

    /// The description of the service, if it has one.
    #[must_use]
    pub fn description(&self) -> Option<&Description> {
        self.component.description.as_deref()
    }

    /// Reads data for an administrator, and passes it to `sink` in parts of bounded size. Keys that have expired by
    /// `now_ms` are left out.
    ///
    /// # Errors
    /// [`StoreError`] if the request is invalid, this node cannot read the state, or the sink fails.
    pub fn read_data(&self, now_ms: u64, read: &DataRead, sink: DataSink<'_>) -> Result<(), StoreError> {
        DataReader::new(&self.state, self.description(), now_ms).read(read, sink)
    }

    /// Lists up to `limit` timers in the order of their names, starting after the name `after`.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read them.
    pub fn timers(&self, after: Option<&str>, only_failing: bool, limit: usize) -> Result<Vec<TimerInfo>, Fault> {
        Ok(Overlay::new(self.state.clone()).timers(after, only_failing, limit)?)
    }
}

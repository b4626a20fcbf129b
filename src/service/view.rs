//! Views: the state of a service at one entry, for queries that run concurrently with later commands.

use bytes::Bytes;

use crate::component::{Budget, Caller, Fault, Moment, Seed};
use crate::description::Description;
use crate::interface::Call;
use crate::protocol::{DataItem, DataRead, TimerInfo};
use crate::service::call::component::Component;
use crate::service::call::overlay::Overlay;
use crate::service::call::{authorization, reads};
use crate::service::data::reads::{DataReader, DataSink};
use crate::service::{KeyRange, PendingRequest, State, StoreError, Trace, ViewAnswer};
use crate::types::Index;

/// An immutable snapshot of a service's state. Any number of threads can use it at the same time.
#[derive(Clone)]
pub struct View {
    component: Component,
    state: State,
}

impl View {
    pub(super) fn new(component: Component, state: State) -> Self {
        Self { component: Component { budget: Budget::Configured, ..component }, state }
    }

    /// Turns this into the view after the next entry, given that entry's trace.
    ///
    /// # Errors
    /// [`StoreError`] if this node cannot read the state. The view must then be dropped.
    pub fn advance(&mut self, trace: Trace) -> Result<(), StoreError> {
        trace.writes.into_iter().try_for_each(|writes| writes.apply(&mut self.state, drop))
    }

    /// Answers a query, which draws fresh random numbers. `at` is the last entry that the view reflects.
    ///
    /// # Errors
    /// [`Fault`] if the call did not return. The view remains usable.
    pub fn query(&self, at: Moment, caller: &Caller, request: &Bytes) -> Result<ViewAnswer, Fault> {
        self.component.query(&self.state, at, caller.clone(), request, None)
    }

    /// Like [`query`](Self::query), but the random numbers depend only on `nonce`.
    ///
    /// # Errors
    /// [`Fault`] if the call did not return. The view remains usable.
    pub fn query_with_nonce(
        &self,
        at: Moment,
        caller: &Caller,
        request: &Bytes,
        nonce: Seed,
    ) -> Result<ViewAnswer, Fault> {
        self.component.query(&self.state, at, caller.clone(), request, Some(nonce))
    }

    /// Returns the view for [`try_command`](Self::try_command), or `None` if its functions allow no trials.
    #[cfg(feature = "server")]
    pub(crate) fn for_trials(mut self) -> Option<Self> {
        self.component.functions = self.component.functions.for_trials()?;
        Some(self)
    }

    /// Runs a command only for its reads. Its reply, its writes and any failure are discarded.
    #[cfg(feature = "server")]
    pub(crate) fn try_command(&self, command: &crate::component::BackendCommand) {
        let caller = command.caller.as_deref().cloned().unwrap_or_default();
        let transaction = self.component.command(&self.state, command.at, caller, command.session);
        drop(self.component.call(&command.data, transaction));
    }

    /// Checks whether a caller may call the function of a query, so that it may get an answer that another caller's run
    /// has produced.
    ///
    /// # Errors
    /// The refusal that the caller's own query would get.
    pub fn check_caller(&self, caller: &Caller, request: &Bytes) -> Result<(), String> {
        let function = Call::decode(request).map(|call| call.function).unwrap_or_default();
        authorization::check_caller(self.component.functions.interface(), &function, caller, self.component.level)
    }

    /// The description of the service, if it has one.
    #[must_use]
    pub fn description(&self) -> Option<&Description> {
        self.component.description.as_deref()
    }

    /// Reads data for an administrator, and passes it to `sink` in parts of bounded size. Keys that have expired by
    /// `now_ms` are left out. The plan of an upgrade calls the component.
    ///
    /// # Errors
    /// [`StoreError`] if the request is invalid, this node cannot read the state, or the sink fails.
    pub fn read_data(&self, now_ms: u64, read: &DataRead, sink: DataSink<'_>) -> Result<(), StoreError> {
        DataReader::new(&self.state, &self.component, now_ms).read(read, sink)
    }

    /// The highest ID that was issued or imported, or zero.
    ///
    /// # Errors
    /// [`StoreError`] if this node cannot read the state.
    pub fn last_id(&self) -> Result<u64, StoreError> {
        Overlay::new(self.state.clone()).last_id()
    }

    /// The `last_id` of an export of this view, whose last entry is `applied`. A restore or a forced recovery covers the
    /// IDs of its lost entries by raising the index, which an export does not carry. Zero if the service has no IDs.
    ///
    /// # Errors
    /// [`StoreError`] if this node cannot read the state.
    pub fn exported_last_id(&self, applied: Index) -> Result<u64, StoreError> {
        let last_id = self.last_id()?;
        Ok(if last_id == 0 { 0 } else { last_id.max(applied.0) })
    }

    /// Reads one timer with its data.
    ///
    /// # Errors
    /// [`StoreError`] if this node cannot read the state.
    pub fn timer(&self, name: &str) -> Result<Option<DataItem>, StoreError> {
        let names =
            KeyRange { start: Bytes::copy_from_slice(name.as_bytes()), end: Some(reads::after(name.as_bytes())) };
        Ok(Overlay::new(self.state.clone()).timer_items(&names, 1)?.0.pop())
    }

    /// The pending requests with higher IDs than this, in order.
    ///
    /// # Errors
    /// [`StoreError`] if this node cannot read the state.
    pub fn requests_after(&self, id: u64) -> Result<Vec<PendingRequest>, StoreError> {
        self.state.requests_after(id).collect()
    }

    /// See [`State::cancelled_requests`].
    pub fn cancelled_requests(&self) -> impl Iterator<Item = Result<u64, StoreError>> {
        self.state.cancelled_requests()
    }

    /// Converts a row of an earlier version of its table, as an upgrade would. `None` for any other item.
    ///
    /// # Errors
    /// Why the component cannot convert it.
    pub fn convert(&self, at: Moment, item: &DataItem) -> Result<Option<DataItem>, String> {
        let DataItem::Key { key, value, lifetime } = item else { return Ok(None) };
        let table = self.description().and_then(|description| description.table_of(key));
        let Some((table, _)) = table.filter(|(it, _)| value.first().is_some_and(|version| *version < it.version))
        else {
            return Ok(None);
        };
        let rows = self.component.convert(&self.state, at, table, &[(key.clone(), value.clone())]);
        let value = rows.map_err(|fault| fault.to_string())??.pop();
        Ok(value.map(|value| DataItem::Key { key: key.clone(), value, lifetime: *lifetime }))
    }

    /// Lists up to `limit` timers in the order of their names, starting after the name `after`.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read them.
    pub fn timers(&self, after: Option<&str>, only_failing: bool, limit: usize) -> Result<Vec<TimerInfo>, Fault> {
        Ok(Overlay::new(self.state.clone()).timers(after, only_failing, limit)?)
    }
}

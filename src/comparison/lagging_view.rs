//! A view of a service that catches up with its entries only when it is needed.

use crate::machine::Machine;
use crate::service::{Service, StoreError, Trace, View};

pub(super) struct LaggingView {
    /// `None` for a backend.
    view: Option<View>,
    /// The entries since.
    traces: Vec<Trace>,
}

impl LaggingView {
    pub(super) fn of(machine: &Machine) -> Self {
        Self { view: machine.service().map(Service::view), traces: Vec::new() }
    }

    pub(super) fn push(&mut self, trace: Trace) {
        self.traces.push(trace);
    }

    /// The states before and after the entry that was just pushed.
    pub(super) fn around_last(&mut self) -> Result<Option<(View, View)>, StoreError> {
        let Some((view, last)) = self.view.as_mut().zip(self.traces.pop()) else { return Ok(None) };
        self.traces.drain(..).try_for_each(|trace| view.advance(trace))?;
        let before = view.clone();
        view.advance(last)?;
        Ok(Some((before, view.clone())))
    }
}

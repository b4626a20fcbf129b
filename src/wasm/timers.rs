//! The optional `timers` interface, which lets a backend schedule work.
//!
//! It is looked up by name, because the generated bindings cover only the `backend` world, which must not change.

use wasmtime::Store;
use wasmtime::component::{Component, ComponentExportIndex, Instance, TypedFunc};

use super::checks::{check_type, optional_function};
use super::error::ComponentError;
use super::host_state::HostState;
use crate::machine::Moment;

/// The name of the interface.
const TIMERS: &str = "zraft:backend/timers@0.1.0";

type Next = TypedFunc<(), (Option<u64>,)>;
type Due = TypedFunc<(u64, u64), (Vec<Vec<u8>>,)>;

/// The locations of the interface's functions in a component.
#[derive(Clone, Copy)]
pub(super) struct TimerExports {
    next: ComponentExportIndex,
    due: ComponentExportIndex,
}

impl TimerExports {
    /// Finds the interface, in this version or a compatible one. `None` if the component does not export it.
    pub(super) fn of(component: &Component) -> Result<Option<Self>, ComponentError> {
        let next = optional_function(component, TIMERS, "next", check_type::<(), (Option<u64>,)>)?;
        let due = optional_function(component, TIMERS, "due", check_type::<(u64, u64), (Vec<Vec<u8>>,)>)?;
        Ok(next.zip(due).map(|(next, due)| Self { next, due }))
    }

    /// Looks up the functions in an instance of the component.
    pub(super) fn load(&self, store: &mut Store<HostState>, instance: &Instance) -> wasmtime::Result<Timers> {
        let next = instance.get_typed_func(&mut *store, self.next)?;
        Ok(Timers { next, due: instance.get_typed_func(&mut *store, self.due)? })
    }
}

/// The functions of the interface in an instance.
#[derive(Clone, Copy)]
pub(super) struct Timers {
    next: Next,
    due: Due,
}

impl Timers {
    /// Returns the next deadline.
    pub(super) fn next(self, store: &mut Store<HostState>) -> wasmtime::Result<Option<u64>> {
        self.next.call(store, ()).map(|(next_ms,)| next_ms)
    }

    /// Runs the work that is due, and returns the changed keys.
    pub(super) fn due(self, store: &mut Store<HostState>, at: Moment) -> wasmtime::Result<Vec<Vec<u8>>> {
        self.due.call(store, (at.index, at.time_ms)).map(|(keys,)| keys)
    }
}

//! The state during an upgrade. It is a clone, so the old component keeps the original if the upgrade fails.

use std::collections::BTreeSet;

use crate::component::{Fault, Moment, StartError};
use crate::service::call::component::Component;
use crate::service::call::overlay::{Overlay, Writes};
use crate::service::outside::emitted::Emitted;
use crate::service::{Scratch, State, StoreError};

/// An upgrade spills its changes to disk when they use this much memory.
const MAX_MEMORY_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 32 << 20 };

pub(super) struct Workspace<'a> {
    /// The new component.
    pub(super) component: &'a Component,
    pub(super) at: Moment,
    pub(super) state: State,
    /// How far a migration can grow the state, which still has all that the upgrade deletes afterwards.
    pub(super) max_interim_bytes: u64,
    /// How many pieces of migrations have run. Each draws other random numbers.
    pub(super) pieces: u64,
    /// The declared tables that those pieces have written.
    pub(super) migrated: BTreeSet<&'a str>,
    pub(super) emitted: Emitted,
    scratch: Option<Box<dyn Scratch>>,
}

impl<'a> Workspace<'a> {
    pub(super) fn new(component: &'a Component, at: Moment, state: State) -> Self {
        let max_interim_bytes = component.max_state_bytes.max(state.size_bytes()).saturating_mul(2);
        let (migrated, emitted) = (BTreeSet::new(), Emitted::default());
        Self { component, at, state, max_interim_bytes, pieces: 0, migrated, emitted, scratch: None }
    }

    pub(super) fn read(&self) -> Overlay {
        Overlay::new(self.state.clone())
    }

    pub(super) fn change<T>(
        &mut self,
        make: impl FnOnce(&mut Overlay) -> Result<T, StoreError>,
    ) -> Result<T, StartError> {
        let mut overlay = self.read();
        let result = make(&mut overlay)?;
        self.apply(overlay.into_writes()).map(|()| result)
    }

    pub(super) fn apply(&mut self, mut writes: Writes) -> Result<(), StartError> {
        assert!(writes.is_based_on(&self.state), "nothing is committed during a step of an upgrade");
        self.emitted.add(&mut writes, &self.state, &self.component.streams)?;
        writes.apply(&mut self.state, drop)?;
        Ok(self.state.spill(&mut self.scratch, MAX_MEMORY_BYTES)?)
    }
}

impl From<StoreError> for StartError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Refused(reason) => Self::Refused(reason),
            error @ StoreError::Host(_) => Fault::from(error).into(),
        }
    }
}

//! The steps of a trial that run a build: it restores a state, and writes one.

use std::sync::Arc;

use super::findings::TrialError;
use super::spool::{Scratch, Spool};
use crate::backend_state::Edit;
use crate::feature_level::FeatureLevel;
use crate::machine::{Backend, BackendFactory, Chunks, Fault, Machine, Moment, Origin, SnapshotError, StartError};
use crate::protocol::{BackendFault, UpgradeRefusal};
use crate::util::text::shorten;

/// Maximum size of a component's reason for a refusal, in bytes.
const MAX_REASON_BYTES: usize = 1024;

/// A state that a build has written.
pub(super) struct State {
    pub(super) spool: Spool,
    pub(super) origin: Origin,
}

/// A build, and the circumstances in which its instances run.
#[derive(Clone)]
pub(super) struct Build<'a> {
    pub(super) factory: Arc<dyn BackendFactory>,
    pub(super) at: Moment,
    pub(super) level: FeatureLevel,
    pub(super) scratch: &'a Scratch,
    pub(super) is_abandoned: &'a dyn Fn() -> bool,
}

impl Build<'_> {
    pub(super) fn restore(&self, state: &mut State) -> Result<Box<dyn Backend>, TrialError> {
        self.restore_chunks(&state.origin, &mut state.spool.chunks()?)
    }

    /// Returns the instance if the build takes the state with an edit.
    pub(super) fn restore_edited(&self, state: &mut State, edit: Edit) -> Result<Option<Box<dyn Backend>>, TrialError> {
        unless_refused(self.restore_chunks(&state.origin, &mut state.spool.edited_chunks(edit)))
    }

    /// Has an instance write its state. It was restored from one with this origin.
    pub(super) fn write(&self, backend: &mut dyn Backend, origin: &Origin) -> Result<State, TrialError> {
        let version = backend.version().map_err(of_fault)?;
        let origin = Origin { version, migration: None, ..origin.clone() };
        let mut state = State { spool: Spool::new(self.scratch), origin };
        backend
            .snapshot(self.at, Machine::MAX_CHUNK_BYTES, &mut |chunk| state.spool.push(&chunk))
            .map_err(of_writing)?;
        Ok(state)
    }

    /// Restores a state as in a hand-over, even if it is meant for an upgrade. `None` if the build refuses it.
    pub(super) fn take_back(&self, state: &mut State) -> Result<Option<Box<dyn Backend>>, TrialError> {
        let origin = Origin { migration: None, ..state.origin.clone() };
        unless_refused(self.restore_chunks(&origin, &mut state.spool.chunks()?))
    }

    /// Like [`take_back`](Self::take_back), and returns what that instance writes.
    pub(super) fn rewrite(&self, state: &mut State) -> Result<Option<State>, TrialError> {
        let Some(mut backend) = self.take_back(state)? else { return Ok(None) };
        unless_refused(self.write(&mut *backend, &state.origin))
    }

    fn restore_chunks(&self, origin: &Origin, chunks: Chunks<'_>) -> Result<Box<dyn Backend>, TrialError> {
        let mut chunks = || if (self.is_abandoned)() { Err("it was abandoned".to_owned()) } else { chunks() };
        match self.factory.restore(self.at, origin, &mut chunks) {
            Ok(mut backend) => {
                backend.set_level(self.level);
                backend.mute();
                Ok(backend)
            }
            Err(StartError::Refused(reason)) => {
                Err(TrialError::Refused(UpgradeRefusal::Refused(shorten(&reason, MAX_REASON_BYTES).to_owned())))
            }
            Err(StartError::Fault(fault)) => Err(of_fault(fault)),
            Err(error) => Err(error.into()),
        }
    }
}

pub(super) fn of_writing(error: SnapshotError) -> TrialError {
    match error {
        SnapshotError::Fault(fault) => of_fault(fault),
        SnapshotError::Sink(reason) => TrialError::NotRun(reason),
    }
}

fn of_fault(fault: Fault) -> TrialError {
    match fault {
        Fault::Guest { kind, message } => TrialError::Refused(UpgradeRefusal::Fault(BackendFault { kind, message })),
        Fault::Host(reason) => TrialError::NotRun(reason),
    }
}

fn unless_refused<T>(result: Result<T, TrialError>) -> Result<Option<T>, TrialError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(TrialError::Refused(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

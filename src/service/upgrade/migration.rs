//! Migrations, in which a new version of a service converts the data of the previous one.

use bytes::Bytes;

use crate::component::{Budget, Caller, Fault, Moment, StartError};
use crate::service::calls::{Component, written};
use crate::service::limits::MAX_MIGRATION_PIECES;
use crate::service::overlay::Overlay;
use crate::service::{Completed, Invocation, Returned, Scratch, State, StoreError};

/// A migration spills its changes to disk when they use this much memory.
const MAX_MEMORY_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 32 << 20 };
/// How many failing timers are rescheduled at a time. Each can have 64 KiB of data.
const TIMERS_AT_A_TIME: usize = 256;

/// Prepares a state for a new component. The state is a clone, so the caller keeps the original if this fails.
pub(super) fn upgrade(component: &Component, at: Moment, argument: &Bytes, state: State) -> Result<State, StartError> {
    let mut scratch = None;
    let state = migrate(component, at, argument, state, &mut scratch)?;
    Ok(retry_timers(at, state, &mut scratch).map_err(Fault::from)?)
}

/// Runs the component's migration, step by step.
fn migrate(
    component: &Component,
    at: Moment,
    argument: &Bytes,
    mut state: State,
    scratch: &mut Option<Box<dyn Scratch>>,
) -> Result<State, StartError> {
    if !component.functions.has_migration() {
        if argument.is_empty() {
            return Ok(state);
        }
        let reason = "the component does not export zraft:service/migration, so it takes no argument for one";
        return Err(StartError::Refused(reason.to_owned()));
    }
    let mut progress = None;
    for _ in 0..MAX_MIGRATION_PIECES {
        let piece = Invocation::Migrate { argument, progress: progress.as_ref() };
        let transaction = component.command(&state, at, Caller::host(), None).for_migration();
        let Completed { transaction, result, .. } = component.functions.run(piece, transaction, Budget::Configured)?;
        let writes = written(transaction)?;
        let returned = result.map_err(StartError::Refused)?;
        writes.map_err(StartError::Refused)?.apply(&mut state, drop).map_err(Fault::from)?;
        state.spill(scratch, MAX_MEMORY_BYTES).map_err(Fault::from)?;
        progress = match returned {
            Returned::Progress(Some(progress)) => Some(progress),
            Returned::Progress(None) => return Ok(state),
            Returned::Value(_) => {
                return Err(Fault::Host("a migration has returned a function's result".to_owned()).into());
            }
        };
    }
    let reason = format!("the migration is not complete after {MAX_MIGRATION_PIECES} pieces: do more in each");
    Err(StartError::Refused(reason))
}

/// Makes failing timers due immediately, since the upgrade might have fixed them.
fn retry_timers(at: Moment, mut state: State, scratch: &mut Option<Box<dyn Scratch>>) -> Result<State, StoreError> {
    let mut after = None;
    loop {
        let mut overlay = Overlay::new(state.clone());
        let mut timers = overlay.timers(after.as_deref(), true, TIMERS_AT_A_TIME)?;
        timers.iter().try_for_each(|timer| overlay.reschedule_timer(&timer.name, at.time_ms).map(drop))?;
        let Some(last) = timers.pop() else { return Ok(state) };
        overlay.into_writes().apply(&mut state, drop)?;
        state.spill(scratch, MAX_MEMORY_BYTES)?;
        after = Some(last.name);
    }
}

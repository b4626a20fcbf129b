//! Migrations, in which a new version of a service converts the data of the previous one.

use bytes::Bytes;

use super::workspace::Workspace;
use crate::component::{Budget, Caller, Fault, StartError};
use crate::service::calls::written;
use crate::service::limits::MAX_MIGRATION_PIECES;
use crate::service::{Completed, Invocation, Returned};

/// How many failing timers are rescheduled at a time. Each can have 64 KiB of data.
const TIMERS_AT_A_TIME: usize = 256;

impl Workspace<'_> {
    /// Runs the component's migration, step by step.
    pub(super) fn migrate(&mut self, argument: &Bytes) -> Result<(), StartError> {
        let component = self.component;
        if !component.functions.has_migration() {
            if argument.is_empty() {
                return Ok(());
            }
            let reason = "the component does not export zraft:service/migration, so it takes no argument for one";
            return Err(StartError::Refused(reason.to_owned()));
        }
        let mut progress = None;
        for number in 0..MAX_MIGRATION_PIECES {
            let piece = Invocation::Migrate { argument, progress: progress.as_ref() };
            let transaction = component.command(&self.state, self.at, Caller::host(), None).for_migration();
            let transaction = transaction.salted(&(number as u64).to_le_bytes());
            let Completed { transaction, result, .. } =
                component.functions.run(piece, transaction, Budget::Configured)?;
            let writes = written(transaction)?;
            let returned = result.map_err(StartError::Refused)?;
            self.apply(writes.map_err(StartError::Refused)?)?;
            progress = match returned {
                Returned::Progress(Some(progress)) => Some(progress),
                Returned::Progress(None) => return Ok(()),
                _ => return Err(Fault::Host("a migration has returned a function's result".to_owned()).into()),
            };
        }
        let reason = format!("the migration is not complete after {MAX_MIGRATION_PIECES} pieces: do more in each");
        Err(StartError::Refused(reason))
    }

    /// Makes failing timers due immediately, since the upgrade might have fixed them.
    pub(super) fn retry_timers(&mut self) -> Result<(), StartError> {
        let (mut after, now_ms) = (None, self.at.time_ms);
        loop {
            let mut timers = self.read().timers(after.as_deref(), true, TIMERS_AT_A_TIME)?;
            let Some(last) = timers.last().map(|timer| timer.name.clone()) else { return Ok(()) };
            self.change(|overlay| {
                timers.drain(..).try_for_each(|it| overlay.reschedule_timer(&it.name, now_ms).map(drop))
            })?;
            after = Some(last);
        }
    }
}

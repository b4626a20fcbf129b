//! Migrations, in which a new version of a service converts the data of the previous one.

use bytes::Bytes;

use super::plan::Plan;
use super::workspace::Workspace;
use crate::component::{Caller, Fault, StartError};
use crate::service::call::component::written;
use crate::service::call::footprint::Footprint;
use crate::service::limits::{MAX_MIGRATION_PIECES, MAX_REPEATED_PIECES};
use crate::service::state::layout::{DATA, TIMER};
use crate::service::{Completed, Invocation, Returned};

/// Begins the argument of a named migration. Its name, a zero byte and the operator's argument follow.
const NAME_MARK: &[u8] = b"\0zraft:migration\0";

impl Workspace<'_> {
    pub(super) fn migrate_named(&mut self, plan: &Plan<'_>, name: &str, argument: &Bytes) -> Result<(), StartError> {
        // A row that was written with its new type has already lost the fields, and optional ones would read as empty.
        let mut trimmed = plan.tables.iter().filter(|it| it.loses_fields()).map(|it| it.table.name.as_str());
        if let Some(table) = trimmed.find(|table| self.migrated.contains(*table)) {
            return Err(StartError::Refused(format!(
                "the migration {name} might miss the dropped fields of the table {table}, which an earlier migration \
                 has written: first upgrade to a build that has the earlier one and still has those fields"
            )));
        }

        let argument = [NAME_MARK, name.as_bytes(), &[0], argument].concat().into();
        let explain = |reason: String| format!("in the migration {name}: {reason}");
        self.migrate(&argument).map_err(|error| match error {
            StartError::Refused(reason) => StartError::Refused(explain(reason)),
            StartError::Fault(fault) => StartError::Fault(fault.map_message(explain)),
            error => error,
        })
    }

    /// Runs the component's migration, piece by piece.
    pub(super) fn migrate(&mut self, argument: &Bytes) -> Result<(), StartError> {
        if !self.component.functions.has_migration() {
            if argument.is_empty() {
                return Ok(());
            }
            let reason = "the component does not export zraft:service/migration, so it takes no argument for one";
            return Err(StartError::Refused(reason.to_owned()));
        }

        let mut progress = None;
        let mut previous = None;
        let mut repeats = 0;
        for _ in 0..MAX_MIGRATION_PIECES {
            let (next, footprint) = self.run_piece(argument, progress.as_ref())?;
            if next.is_none() {
                return Ok(());
            }

            let is_same = footprint.zip(previous).is_some_and(|(footprint, previous)| footprint.repeats(previous));
            repeats = if is_same && next == progress { repeats + 1 } else { 0 };
            if repeats == MAX_REPEATED_PIECES {
                return Err(StartError::Refused(format!(
                    "the migration makes no progress: {MAX_REPEATED_PIECES} pieces in a row have read the same rows and \
                     returned the same value; delete the rows that it has moved, or return where to continue"
                )));
            }
            progress = next;
            previous = footprint;
        }
        let reason = format!("the migration is not complete after {MAX_MIGRATION_PIECES} pieces: do more in each");
        Err(StartError::Refused(reason))
    }

    /// Returns the progress for the next piece, and what this one has touched, if the feature level tracks that.
    fn run_piece(
        &mut self,
        argument: &Bytes,
        progress: Option<&Bytes>,
    ) -> Result<(Option<Bytes>, Option<Footprint>), StartError> {
        let piece = Invocation::Migrate { argument, progress };
        let transaction = self.component.command(&self.state, self.at, Caller::host(), None).for_migration();
        let mut transaction = transaction.salted(&self.pieces.to_le_bytes());
        self.pieces += 1;
        transaction.allow_size(self.max_interim_bytes);
        let Completed { transaction, result, .. } =
            self.component.functions.run(piece, transaction, self.component.budget)?;

        let mut footprint = transaction.footprint;
        let writes = written(transaction)?;
        let Returned::Progress(progress) = result.map_err(StartError::Refused)? else {
            return Err(Fault::Host("a migration has returned a function's result".to_owned()).into());
        };
        let writes = writes.map_err(StartError::Refused)?;
        if let Some(footprint) = &mut footprint {
            // The entries of a computed index move whenever their rows change, which is no progress.
            let description = self.component.description.as_deref();
            let is_entry = |key: &[u8]| description.is_some_and(|it| it.is_computed_entry(key));
            let keys = writes.keys().filter(|key| key[0] == TIMER || key[0] == DATA && !is_entry(&key[1..]));
            keys.for_each(|key| footprint.add_key(key));
        }
        let component = self.component;
        if let Some(description) = &component.description {
            let rows = writes.keys().filter(|key| key[0] == DATA).filter_map(|key| description.table_of(&key[1..]));
            self.migrated.extend(rows.map(|(table, _)| table.name.as_str()));
        }
        self.apply(writes)?;
        Ok((progress, footprint))
    }
}

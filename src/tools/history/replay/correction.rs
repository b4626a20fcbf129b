//! Hands a replayed state to a corrected build, for a backend that cannot restore its own snapshots.
//!
//! The corrected build always takes over a snapshot, as in an upgrade. If possible, the original builds replay the log
//! first, and write that snapshot. If they cannot read the source's own, it takes over that one, and applies the log.

use std::collections::BTreeSet;
use std::io::{BufRead, Seek};
use std::sync::Arc;

use bytes::Bytes;

use super::Replay;
use crate::backend_state::{Outline, Routes, StateError};
use crate::machine::{Genesis, Kind, Machine};
use crate::store::BackupPart;
use crate::tools::history::source::OpenBackup;
use crate::tools::history::{Engine, HistoryError, Span};
use crate::types::{Digest, Index};

/// Maximum number of fields that a warning names.
const MAX_NAMED_FIELDS: usize = 20;

impl Replay {
    /// Restores the state at the end of a span, and has the backend `build` take it over.
    pub(crate) fn open_corrected(
        engine: &Arc<Engine>,
        span: &Span,
        build: &Bytes,
        progress: &mut dyn FnMut(Index),
    ) -> Result<Self, HistoryError> {
        let mut corrected = span.clone();
        corrected.successor = Some(build.clone());
        let directory = engine.directory()?;

        let (mut replay, original) = match Self::open(engine, span, span.to, progress) {
            Ok(replay) if replay.machine().kind() == Kind::Service => {
                return Err(refusal("the source has a service: restore it with its own build, and upgrade it then"));
            }
            // The caller reports a moment before the first entry.
            Ok(replay) if replay.machine().component() == Digest::of(build) || replay.index() == Index::ZERO => {
                return Ok(replay);
            }
            Ok(mut replay) => {
                let saved = directory.path().join("state.backup");
                replay.save_for_successor(&saved, replay.machine().time_ms())?;
                let voter_count = replay.voter_count;
                // Only the original builds can check their state. Two states might not fit in memory.
                drop(replay.check(progress)?);
                let replay = Self::open_saved(engine, &corrected, &saved).map_err(of_takeover)?;
                (Self { voter_count, ..replay }, OpenBackup::of_file(&saved)?)
            }
            Err(HistoryError::Start(_)) => {
                let replay = Self::open(engine, &corrected, span.to, progress).map_err(of_takeover)?;
                (replay, span.backups(span.to).next().expect("a span has a backup")?)
            }
            Err(error) => return Err(error),
        };
        let name = original.name.clone();
        replay.compare_with(engine, original).map_err(|error| error.in_backup(&name))?;
        Ok(replay)
    }

    /// Compares the corrected build and its state with those in the backup that it has taken over.
    fn compare_with(&mut self, engine: &Engine, mut original: OpenBackup) -> Result<(), HistoryError> {
        if let Some(BackupPart::Component(component)) = original.reader.next()? {
            self.check_streams(component, original.header.genesis)?;
        }

        let before = engine.spool(&mut |sink| {
            while let Some(part) = original.reader.next().map_err(|error| error.to_string())? {
                if let BackupPart::State(chunk) = part {
                    sink(chunk)?;
                }
            }
            Ok(())
        })?;
        match missing_fields(before, self.backend_state(engine)?) {
            Ok(fields) if fields.is_empty() => {}
            Ok(fields) => (self.span.warn)(&format!(
                "the corrected build's state lacks {}: unless it has moved these values, only the source has them",
                fields.join(", ")
            )),
            Err(error) => {
                (self.span.warn)(&format!("it is unknown whether the corrected build keeps the whole state: {error}"));
            }
        }
        Ok(())
    }

    /// Only an upgrade in the log can begin a stream, or check that one ends without undelivered events.
    fn check_streams(&mut self, original: Bytes, genesis: Genesis) -> Result<(), HistoryError> {
        let genesis = genesis.running(self.components.add(original), self.machine().settings().base.budgets);
        let factory =
            self.components.load(genesis.component, genesis.settings.budgets).map_err(HistoryError::Engine)?;
        let names =
            |machine: &Machine| BTreeSet::from_iter(machine.declared_streams().iter().map(|it| it.name.clone()));
        if names(&Machine::start(genesis, &factory)?) == names(self.machine()) {
            return Ok(());
        }
        Err(refusal("it declares other streams than the original: change those in an upgrade after the restore"))
    }
}

/// The outermost fields and variants that only the earlier state has.
fn missing_fields(mut old: impl BufRead + Seek, mut new: impl BufRead + Seek) -> Result<Vec<String>, StateError> {
    let mut read = |names: &Routes| {
        old.rewind()?;
        new.rewind()?;
        Ok::<_, StateError>((Outline::of(&mut old, names)?, Outline::of(&mut new, names)?))
    };
    let (mut before, mut after) = read(&Routes::new())?;

    // The keys of a small map might be the fields of a struct with `flatten`.
    let are_unchanged = before.find_unchanged(&after);
    let places = before.places().iter().enumerate();
    let lost_keys =
        places.filter(|(id, place)| place.is_key() && !are_unchanged[*id] && before.test_for_names(*id).is_some());
    let names: Routes = lost_keys.map(|(id, _)| before.route(id)).collect();
    if !names.is_empty() {
        (before, after) = read(&names)?;
    }

    let twins = before.twins(&after);
    let is_outermost = |id: &usize| before.places()[*id].parent().is_some_and(|parent| twins[parent].is_some());
    let missing = (0..twins.len()).filter(|id| twins[*id].is_none()).filter(is_outermost);

    let paths: BTreeSet<_> = missing.map(|id| before.path(id)).collect();
    let more = (paths.len() > MAX_NAMED_FIELDS).then(|| "and more".to_owned());
    Ok(paths.into_iter().take(MAX_NAMED_FIELDS).chain(more).collect())
}

fn of_takeover(error: HistoryError) -> HistoryError {
    match error {
        HistoryError::Start(error) => refusal(&error.to_string()),
        error => error,
    }
}

fn refusal(reason: &str) -> HistoryError {
    HistoryError::Engine(format!("the corrected build cannot take over the state: {reason}"))
}

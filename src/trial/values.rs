//! Finds what an upgrade loses of a state that describes itself. This needs nothing from the build's SDK.
//!
//! The outlines of the old and the new snapshot show which fields differ. That alone proves little: an alias or a
//! migration moves a field and keeps it. So the new build restores the state once more for each such field, with a value
//! there that no type accepts. If that succeeds, its decoder skips the field.

use std::collections::BTreeSet;

use super::order::{Findings, Loss, LossKind, TrialError};
use super::{NewBuild, State};
use crate::backend_state::{Match, Outline, StateError, check_described};
use crate::util::text::shorten;

/// Maximum number of restores for one snapshot. Most of them fail at the first row.
const MAX_PROBES: usize = 500;

/// Maximum number of reported losses, and the maximum size of each one's path in bytes.
const MAX_LOSSES: usize = 500;
const MAX_PATH_BYTES: usize = 300;

pub(super) fn find(build: &NewBuild<'_>, old: &mut State, new: &mut State) -> Result<Findings, TrialError> {
    match compare(build, old, new) {
        Ok(losses) => Ok(Findings::Losses(losses.into_iter().collect())),
        Err(Unknown::State(error @ StateError::NotDescribed)) => Ok(Findings::Unchecked(error.to_string())),
        Err(Unknown::State(error)) => Err(TrialError::NotRun(format!("its state cannot be compared, since {error}"))),
        Err(Unknown::Trial(error)) => Err(error),
    }
}

/// Why the losses are not known.
enum Unknown {
    State(StateError),
    Trial(TrialError),
}

impl<E: Into<StateError>> From<E> for Unknown {
    fn from(error: E) -> Self {
        Self::State(error.into())
    }
}

fn compare(build: &NewBuild<'_>, old: &mut State, new: &mut State) -> Result<BTreeSet<Loss>, Unknown> {
    let mut losses = BTreeSet::new();
    check_described(old.spool.reader()?)?;
    if old.spool.has_same_bytes(&new.spool) {
        return Ok(losses);
    }

    let has_argument = old.origin.migration.as_ref().is_some_and(|argument| !argument.is_empty());
    let is_migration = has_argument || old.origin.version != new.origin.version;
    let before = Outline::of(old.spool.reader()?)?;
    let after = Outline::of(new.spool.reader()?)?;
    let loss =
        |outline: &Outline, place, kind| Loss { path: shorten(&outline.path(place), MAX_PATH_BYTES).to_owned(), kind };

    for (place, difference) in differences(build, old, &before, &after)? {
        let kind = match difference {
            Difference::Skipped => LossKind::Skipped(before.places()[place].count()),
            Difference::Changed if is_migration => LossKind::Migrated,
            Difference::Changed => LossKind::Altered,
        };
        losses.insert(loss(&before, place, kind));
    }

    // A field that is new has only defaults so far, which a restore would produce again even if it skipped them.
    for (place, difference) in differences(build, new, &after, &before)? {
        let loss = loss(&after, place, LossKind::NotReadBack);
        let is_known = || losses.iter().any(|known| known.path == loss.path && known.kind != LossKind::Migrated);
        if difference == Difference::Skipped && !after.places()[place].is_variant() && !is_known() {
            losses.insert(loss);
        }
    }

    if losses.len() > MAX_LOSSES {
        return Err(StateError::TooMany("fields that change").into());
    }
    Ok(losses)
}

#[derive(PartialEq, Eq)]
enum Difference {
    Skipped,
    /// The build reads the place, but the other state has other values there.
    Changed,
}

/// Returns the places of a state that differ in the `other`, except those within a place that the build skips.
fn differences(
    build: &NewBuild<'_>,
    state: &mut State,
    outline: &Outline,
    other: &Outline,
) -> Result<Vec<(usize, Difference)>, Unknown> {
    let mut found = Vec::new();
    let mut is_skipped = vec![false; outline.places().len()];
    let mut is_changed = vec![false; outline.places().len()];
    let mut probes = 0;

    for (id, (place, matched)) in outline.places().iter().zip(outline.compare(other)).enumerate() {
        is_skipped[id] = place.parent().is_some_and(|parent| is_skipped[parent]);
        if is_skipped[id] || matched == Match::Equal {
            continue;
        }

        // An enum with a fallback accepts any name, but only loses those that the other state lacks.
        let is_kept_variant = place.is_variant() && matched != Match::Missing;
        if !is_kept_variant && let Some(poison) = place.poison() {
            probes += 1;
            if probes > MAX_PROBES {
                return Err(StateError::TooMany("fields that change").into());
            }
            let restored = build.restore(&state.origin, &mut state.spool.edited_chunks(poison));
            is_skipped[id] = restored.map_err(Unknown::Trial)?.is_ok();
        }

        // If a collection loses items, all of their fields change too.
        let is_within_change = place.parent().is_some_and(|parent| is_changed[parent]);
        is_changed[id] = is_within_change || matched == Match::Changed;
        if is_skipped[id] {
            found.push((id, Difference::Skipped));
        } else if is_changed[id] && !is_within_change {
            found.push((id, Difference::Changed));
        }
    }
    Ok(found)
}

//! Follows the values of a state that describes itself through a hand-over. This needs nothing from the build's SDK.
//!
//! The outlines of the old and the new snapshot show which places differ. Values that leave a place must arrive at a new
//! one, as after an alias. And the build must have read them: it restores the state once more for each such field, with
//! a value there that no type accepts. If that succeeds, its decoder skips the field.

use std::collections::{BTreeMap, BTreeSet};

use super::build::{Build, State};
use super::findings::{Loss, LossKind, TrialError};
use crate::backend_state::{Edit, Outline, Place, PlaceId, Route, Routes, StateError};
use crate::machine::Backend;
use crate::util::text::shorten;

/// Maximum number of restores for one comparison. Most of them fail at the first row.
const MAX_PROBES: usize = 1000;

/// Maximum number of reported losses, and the maximum size of each one's path in bytes.
const MAX_LOSSES: usize = 500;
const MAX_PATH_BYTES: usize = 300;

/// How deep structs with `flatten` are followed into each other.
const MAX_PASSES: usize = 8;

/// What the comparison of two states has found.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) losses: BTreeSet<Loss>,
    /// The fields that have no value whose fate would show.
    pub(super) empty: BTreeSet<String>,
    /// The fields with bytes that differ after any hand-over.
    pub(super) opaque: BTreeSet<String>,
}

/// Compares a state with what the same build writes after restoring it.
pub(super) fn of_hand_over(build: &Build<'_>, old: &mut State, new: &mut State) -> Result<Changes, TrialError> {
    if old.spool.has_same_bytes(&new.spool) {
        return Ok(Changes::default());
    }

    let mut comparison = Comparison::new(build, old, new)?;
    let mut changes = Changes::default();
    for (id, kind) in comparison.follow()?.losses {
        let before = &comparison.old.outline;
        if kind == LossKind::Altered && before.places()[id].is_opaque() {
            changes.opaque.insert(path_of(before, id));
        } else {
            changes.lose(before, id, kind)?;
        }
    }

    // A value that was left out has come back as another one.
    let after = &comparison.new.outline;
    for id in comparison.new_places().filter(|id| !after.places()[*id].is_blank()) {
        changes.lose(after, id, LossKind::NotReadBack)?;
    }
    Ok(changes)
}

/// Compares the state of the running build with what the next one writes after taking it over.
pub(super) fn of_upgrade(
    [running, next]: [&Build<'_>; 2],
    old: &mut State,
    new: &mut State,
) -> Result<Changes, TrialError> {
    let has_argument = old.origin.migration.as_ref().is_some_and(|argument| !argument.is_empty());
    let is_migration = has_argument || old.origin.version != new.origin.version;

    let mut comparison = Comparison::new(next, old, new)?;
    let Followed { mut losses, reordered } = comparison.follow()?;
    let mut changes = Changes::default();
    if is_migration {
        comparison.excuse_migration(&mut losses)?;
    } else {
        changes.opaque = comparison.consult_running_build(running, &mut losses, reordered)?;
        comparison.excuse_omitted_defaults(running, &mut losses)?;
    }

    let before = &comparison.old.outline;
    for (id, kind) in losses {
        changes.lose(before, id, kind)?;
    }
    for (id, place) in before.places().iter().enumerate() {
        if place.field_name().is_some() && place.is_empty() {
            changes.empty.insert(path_of(before, id));
        }
    }

    // A field that is new has only defaults so far, which a restore would produce again even if it skipped them.
    for id in comparison.find_unread_fields()? {
        changes.lose(&comparison.new.outline, id, LossKind::NotReadBack)?;
    }
    Ok(changes)
}

impl Changes {
    fn lose(&mut self, outline: &Outline, place: PlaceId, kind: LossKind) -> Result<(), TrialError> {
        self.add(Loss { path: path_of(outline, place), kind });
        if self.losses.len() > MAX_LOSSES { Err(too_many_changes()) } else { Ok(()) }
    }

    /// Adds a loss, unless its path needs consent already.
    pub(super) fn add(&mut self, loss: Loss) {
        if !self.losses.iter().any(|known| known.path == loss.path && known.kind != LossKind::Migrated) {
            self.losses.insert(loss);
        }
    }
}

/// A state, and the state that `build` writes after restoring it.
struct Comparison<'a> {
    probes: Probes<'a>,
    old: Outlined<'a>,
    new: Outlined<'a>,
}

/// Asks a build whether it accepts edited states.
struct Probes<'a> {
    build: &'a Build<'a>,
    count: usize,
}

struct Outlined<'a> {
    state: &'a mut State,
    outline: Outline,
    names: Routes,
    /// The places that were tested for names.
    tested: BTreeSet<Route>,
}

/// The number of values in a state, if it is read with these names.
struct Summary {
    count: u64,
    names: Routes,
}

/// What has become of the places of the old state.
#[derive(Default)]
struct Followed {
    losses: BTreeMap<PlaceId, LossKind>,
    /// The places whose values are in another order, each with the place of the new state that has them.
    reordered: Vec<(PlaceId, PlaceId)>,
}

impl<'a> Comparison<'a> {
    fn new(build: &'a Build<'a>, old: &'a mut State, new: &'a mut State) -> Result<Self, TrialError> {
        let mut probes = Probes { build, count: 0 };
        let (mut old, mut new) = (Outlined::of(old)?, Outlined::of(new)?);
        for _ in 0..MAX_PASSES {
            let has_old_changed = old.find_names(&new.outline, &mut probes)?;
            if !new.find_names(&old.outline, &mut probes)? && !has_old_changed {
                break;
            }
        }
        Ok(Self { probes, old, new })
    }

    /// The places of the new state that the old one lacks.
    fn new_places(&self) -> impl Iterator<Item = PlaceId> + use<> {
        let twins = self.new.outline.twins(&self.old.outline);
        twins.into_iter().enumerate().filter_map(|(id, twin)| twin.is_none().then_some(id))
    }

    /// Finds where the values of each place have gone.
    fn follow(&mut self) -> Result<Followed, TrialError> {
        let expected = self.new.summary();
        let mut unclaimed: Vec<_> = self.new_places().collect();
        let (before, after) = (&self.old.outline, &self.new.outline);
        let twins = before.twins(after);
        let are_unchanged = before.find_unchanged(after);

        let mut followed = Followed::default();
        let mut is_skipped = vec![false; twins.len()];
        let mut is_changed = vec![false; twins.len()];
        for (id, place) in before.places().iter().enumerate() {
            is_skipped[id] = place.parent().is_some_and(|parent| is_skipped[parent]);
            if is_skipped[id] || place.count() == 0 && place.is_blank() && twins[id].is_none() {
                continue;
            }

            // An enum with a fallback accepts any name, but only loses those that the other state lacks.
            let is_kept_variant = place.is_variant() && twins[id].is_some();
            // If some values are gone, only some variants of an enum might have lost the field.
            let left = twins[id].map_or(0, |twin| after.places()[twin].count());
            let is_thinned = (1..place.count()).contains(&left);
            let poisons = place.poisons().take(if is_thinned { usize::MAX } else { 1 });
            if !are_unchanged[id] && !is_kept_variant && self.probes.skips(self.old.state, poisons, &expected)? {
                is_skipped[id] = true;
                followed.losses.insert(id, LossKind::Skipped(place.count() - if is_thinned { left } else { 0 }));
                continue;
            }

            let has_values = |other: &PlaceId| place.has_values_of(&after.places()[*other]);
            let arrival = match twins[id] {
                Some(twin) => Some(twin).filter(has_values),
                None if are_unchanged[id] || place.is_blank() => {
                    is_changed[id] = place.parent().is_some_and(|parent| is_changed[parent]);
                    continue;
                }
                None => claim(&mut unclaimed, place, after),
            };

            // If a collection loses items, all of their fields change too.
            let is_within_change = place.parent().is_some_and(|parent| is_changed[parent]);
            is_changed[id] = is_within_change || arrival.is_none();
            match arrival {
                _ if is_within_change => {}
                Some(other) if place.has_order_of(&after.places()[other]) => {}
                Some(other) => followed.reordered.push((id, other)),
                None => drop(followed.losses.insert(id, kind_of_change(before, &twins, id))),
            }
        }
        Ok(followed)
    }

    /// A migration may change values. But a field that the new type reads and never writes is no part of it.
    fn excuse_migration(&mut self, losses: &mut BTreeMap<PlaceId, LossKind>) -> Result<(), TrialError> {
        let (before, after) = (&self.old.outline, &self.new.outline);
        let twins = before.twins(after);
        for (id, kind) in losses.iter_mut().filter(|(_, kind)| !matches!(kind, LossKind::Skipped(_))) {
            let place = &before.places()[vanished_field(before, &twins, *id).unwrap_or(*id)];
            let record = place.parent().and_then(|parent| twins[parent]).map(|twin| &after.places()[twin]);
            let is_still_read = match (&kind, record, place.field_name()) {
                (LossKind::NotWritten, Some(record), Some(name)) => {
                    !self.probes.accepts(self.new.state, record.with_field(name))?
                        && self.probes.accepts(self.new.state, record.with_unknown_field())?
                }
                _ => false,
            };
            if !is_still_read {
                *kind = LossKind::Migrated;
            }
        }
        Ok(())
    }

    /// Tells the changes of the new build from those of any hand-over: a hash table has no order to lose, and a library
    /// can encode the same contents in other bytes. Returns the paths of such bytes.
    fn consult_running_build(
        &mut self,
        running: &Build<'_>,
        losses: &mut BTreeMap<PlaceId, LossKind>,
        mut reordered: Vec<(PlaceId, PlaceId)>,
    ) -> Result<BTreeSet<String>, TrialError> {
        let places = self.old.outline.places();
        let is_opaque = |id: PlaceId, kind: &LossKind| *kind == LossKind::Altered && places[id].is_opaque();
        if reordered.is_empty() && !losses.iter().any(|(id, kind)| is_opaque(*id, kind)) {
            return Ok(BTreeSet::new());
        }
        let Some(own) = rewritten(running, self.old.state, &self.old.names)? else { return Ok(BTreeSet::new()) };

        let before = &self.old.outline;
        let twins = before.twins(&own);
        let in_own = |id: PlaceId| twins[id].map(|twin| &own.places()[twin]);
        let is_unstable = |id: PlaceId| in_own(id).is_some_and(|own| !own.has_values_of(&places[id]));
        let unstable = losses.extract_if(.., |id, kind| is_opaque(*id, kind) && is_unstable(*id));
        let opaque = unstable.map(|(id, _)| path_of(before, id)).collect();

        // A hash table can come back in the same order by chance. Only a list also keeps the order of the new state.
        reordered.retain(|(id, _)| in_own(*id).is_some_and(|own| own.has_order_of(&places[*id])));
        if !reordered.is_empty()
            && let Some(back) = rewritten(running, self.new.state, &self.old.names)?
        {
            let twins = before.twins(&back);
            let in_back = |id: PlaceId| twins[id].map(|twin| &back.places()[twin]);
            let after = self.new.outline.places();
            reordered.retain(|(id, other)| in_back(*id).is_none_or(|back| back.has_order_of(&after[*other])));
        }
        losses.extend(reordered.into_iter().map(|(id, _)| (id, LossKind::Reordered)));
        Ok(opaque)
    }

    /// Values that the running build gets back from the new state were only left out for being the default.
    fn excuse_omitted_defaults(
        &mut self,
        running: &Build<'_>,
        losses: &mut BTreeMap<PlaceId, LossKind>,
    ) -> Result<(), TrialError> {
        let may_be_omitted = |kind: &LossKind| matches!(kind, LossKind::Altered | LossKind::NotWritten);
        if losses.values().any(may_be_omitted)
            && let Some(back) = rewritten(running, self.new.state, &self.old.names)?
        {
            let are_back = self.old.outline.find_unchanged(&back);
            losses.retain(|id, kind| !may_be_omitted(kind) || !are_back[*id]);
        }
        Ok(())
    }

    /// Returns the outermost new fields that the build writes, but skips in its own snapshot.
    fn find_unread_fields(&mut self) -> Result<Vec<PlaceId>, TrialError> {
        let mut unread = Vec::new();
        let expected = self.new.summary();
        let mut is_unread = vec![false; self.new.outline.places().len()];
        for id in self.new_places() {
            let place = &self.new.outline.places()[id];
            is_unread[id] = place.parent().is_some_and(|parent| is_unread[parent]);
            let poison = place.poisons().take(1);
            if !is_unread[id] && !place.is_variant() && self.probes.skips(self.new.state, poison, &expected)? {
                is_unread[id] = true;
                unread.push(id);
            }
        }
        Ok(unread)
    }
}

impl Probes<'_> {
    /// Returns false without an edit.
    fn accepts(&mut self, state: &mut State, edit: Option<Edit>) -> Result<bool, TrialError> {
        edit.map_or(Ok(false), |edit| Ok(self.restore(state, edit)?.is_some()))
    }

    /// Whether the build takes the state with one of these poisons, and still writes the `expected` number of values.
    /// It writes fewer if it has read the poison and swallowed the error, as for a flattened `Option`.
    fn skips(
        &mut self,
        state: &mut State,
        poisons: impl Iterator<Item = Edit>,
        expected: &Summary,
    ) -> Result<bool, TrialError> {
        for poison in poisons {
            let Some(mut backend) = self.restore(state, poison)? else { continue };
            let mut written = self.build.write(&mut *backend, &state.origin)?;
            if outline_of(&mut written, &expected.names)?.count() >= expected.count {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn restore(&mut self, state: &mut State, edit: Edit) -> Result<Option<Box<dyn Backend>>, TrialError> {
        self.count += 1;
        if self.count > MAX_PROBES {
            return Err(too_many_changes());
        }
        self.build.restore_edited(state, edit)
    }
}

impl<'a> Outlined<'a> {
    fn of(state: &'a mut State) -> Result<Self, TrialError> {
        let names = Routes::new();
        Ok(Self { outline: outline_of(state, &names)?, state, names, tested: BTreeSet::new() })
    }

    fn summary(&self) -> Summary {
        Summary { count: self.outline.count(), names: self.names.clone() }
    }

    /// Tests the strings that differ in the `other` state for being names. Returns whether the outline has changed.
    fn find_names(&mut self, other: &Outline, probes: &mut Probes<'_>) -> Result<bool, TrialError> {
        let are_unchanged = self.outline.find_unchanged(other);
        let known = self.names.len();
        for (id, place) in self.outline.places().iter().enumerate() {
            // The fields of a record can keep their names, and change their values.
            let scope = place.parent().filter(|_| place.is_key()).unwrap_or(id);
            let test = if are_unchanged[scope] { None } else { self.outline.test_for_names(id) };
            let Some((edit, is_accepted_for_names)) = test else { continue };

            let route = self.outline.route(id);
            if self.tested.insert(route.clone()) && probes.accepts(self.state, Some(edit))? == is_accepted_for_names {
                self.names.insert(route);
            }
        }

        let has_changed = self.names.len() > known;
        if has_changed {
            self.outline = outline_of(self.state, &self.names)?;
        }
        Ok(has_changed)
    }
}

/// Takes a new place that has the values of an old one. One with the same order is the likelier.
fn claim(unclaimed: &mut Vec<PlaceId>, place: &Place, after: &Outline) -> Option<PlaceId> {
    let others = unclaimed.iter().map(|id| &after.places()[*id]).enumerate();
    let candidates = others.filter(|(_, other)| other.is_variant() == place.is_variant() && place.has_values_of(other));
    let (position, _) = candidates.min_by_key(|(_, other)| !place.has_order_of(other))?;
    Some(unclaimed.remove(position))
}

/// Names what has happened to values that are nowhere in the new state.
fn kind_of_change(before: &Outline, twins: &[Option<PlaceId>], id: PlaceId) -> LossKind {
    if vanished_field(before, twins, id).is_some() { LossKind::NotWritten } else { LossKind::Altered }
}

/// Returns the outermost field around a place, or the place itself, that the new state lacks.
fn vanished_field(before: &Outline, twins: &[Option<PlaceId>], id: PlaceId) -> Option<PlaceId> {
    let ancestry = std::iter::successors(Some(id), |id| before.places()[*id].parent());
    ancestry.take_while(|id| twins[*id].is_none()).last().filter(|id| before.places()[*id].field_name().is_some())
}

/// Returns the outline of a state after a build has restored and written it, unless it refuses that.
fn rewritten(build: &Build<'_>, state: &mut State, names: &Routes) -> Result<Option<Outline>, TrialError> {
    build.rewrite(state)?.map(|mut state| outline_of(&mut state, names)).transpose()
}

fn outline_of(state: &mut State, names: &Routes) -> Result<Outline, TrialError> {
    Outline::of(state.spool.reader()?, names).map_err(|error| not_comparable(&error))
}

fn path_of(outline: &Outline, place: PlaceId) -> String {
    shorten(&outline.path(place), MAX_PATH_BYTES).to_owned()
}

fn too_many_changes() -> TrialError {
    not_comparable(&StateError::TooMany("fields that change"))
}

fn not_comparable(error: &StateError) -> TrialError {
    TrialError::NotRun(format!("its state cannot be compared, since {error}"))
}

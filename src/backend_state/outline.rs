//! Lists the places in a state at which values are stored, with a summary of each one's values.
//!
//! All items of a collection share one place, so an outline is as large as the state's type, however large the state is.
//!
//! serde writes some names as plain strings: the fields of a struct with `flatten`, and the variants of an enum with
//! `tag`. Only the build's decoder can tell those from data, so the caller [names them](Routes).

use std::collections::BTreeSet;
use std::ops::Range;

use super::edit::Edit;

/// The position of a place in its outline.
pub(crate) type PlaceId = usize;

/// The places whose strings are names of fields or variants.
pub(crate) type Routes = BTreeSet<Route>;

/// Identifies a place across outlines of one state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route(pub(super) Vec<Step>);

/// A sequence of small numbers counts as bytes from this length on.
const MIN_BYTES: u64 = 16;

/// The places of a state. Each follows its parent, and the first is the state itself.
pub(crate) struct Outline {
    pub(super) places: Vec<Place>,
}

/// A path into a state, and the values there.
#[derive(Default)]
pub(crate) struct Place {
    pub(super) parent: Option<PlaceId>,
    pub(super) step: Step,
    /// A field of a recursive type leads back to an ancestor.
    pub(super) children: Vec<PlaceId>,
    pub(super) values: Values,
    /// Where the first value is in the state. The variants of an enum with `tag` share the place of a common field, so
    /// this also has the first value after each other tag, with the hash of that.
    pub(super) firsts: Vec<(u64, Range<u64>)>,
    /// Whether the first value is the first use of a variant's name.
    pub(super) defines_name: bool,
    /// Where the entries of the first map begin.
    pub(super) first_entries: Option<u64>,
    /// Where the first string is, if all values are a few short strings.
    pub(super) first_word: Option<Range<u64>>,
}

/// The way from a place to one of its children.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// A field, or a variant with data.
    Field(String),
    /// A variant without data.
    Variant(String),
    /// An item of a sequence, or a value of a map.
    #[default]
    Item,
    Key,
}

/// A summary of the values at a place. A *blank* is one that serde is often told to leave out: zero, `false`, an empty
/// string, or the frame of a collection.
#[derive(Clone, Copy, Default)]
pub(super) struct Values {
    /// The number of values other than `None`.
    pub(super) count: u64,
    /// The number of sequences and maps among them.
    pub(super) compounds: u64,
    /// The number of byte strings.
    pub(super) byte_strings: u64,
    /// The number of integers from 0 to 255.
    pub(super) bytes: u64,
    pub(super) blanks: u64,
    /// The blanks within a `Some`, which must not become `None`.
    pub(super) optional_blanks: u64,
    /// Ignores the order of values, whether they are optional, the types of equal numbers, and a field's blanks.
    pub(super) digest: u64,
    /// What the variants without data would add to the digest if they were strings.
    pub(super) names_digest: u64,
    /// Also depends on the position of each value in its sequences.
    pub(super) ordered_digest: u64,
}

impl Outline {
    pub(crate) fn places(&self) -> &[Place] {
        &self.places
    }

    /// The number of values other than `None` at all places.
    pub(crate) fn count(&self) -> u64 {
        self.places.iter().map(Place::count).sum()
    }

    /// Returns the names of the fields that lead to a place, joined by dots. The state itself is called `state`.
    pub(crate) fn path(&self, place: PlaceId) -> String {
        let mut names: Vec<&str> = self.ancestry(place).filter_map(Place::name).collect();
        names.reverse();
        if names.is_empty() { "state".to_owned() } else { names.join(".") }
    }

    pub(crate) fn route(&self, place: PlaceId) -> Route {
        Route(self.ancestry(place).map(|it| it.step.clone()).collect())
    }

    /// Returns the place of another state that has the same path, for each place.
    pub(crate) fn twins(&self, other: &Self) -> Vec<Option<PlaceId>> {
        let mut twins = vec![Some(0)];
        for place in &self.places[1..] {
            let parent = place.parent.and_then(|parent| twins[parent]);
            twins.push(parent.and_then(|parent| other.child(parent, &place.step)));
        }
        twins
    }

    /// Returns for each place whether another state has the same values there, and at all places within it.
    pub(crate) fn find_unchanged(&self, other: &Self) -> Vec<bool> {
        let twins = self.twins(other);
        let is_kept = |id: PlaceId| {
            let place = &self.places[id];
            let has_become_text = || {
                let parent = place.parent.filter(|_| place.is_variant());
                parent.is_some_and(|id| twins[id].is_some_and(|it| self.places[id].has_text_of(&other.places[it])))
            };
            twins[id].map_or_else(has_become_text, |twin| place.has_values_of(&other.places[twin]))
        };

        let mut are_unchanged: Vec<_> = (0..self.places.len()).map(is_kept).collect();
        for (id, place) in self.places.iter().enumerate().rev() {
            if let Some(parent) = place.parent {
                are_unchanged[parent] &= are_unchanged[id];
            }
        }
        are_unchanged
    }

    /// Returns an edit that reveals whether the strings at a place are names, and whether a decoder then accepts it.
    pub(crate) fn test_for_names(&self, place: PlaceId) -> Option<(Edit, bool)> {
        let Place { step, parent, first_word, .. } = &self.places[place];
        let word = first_word.clone()?;
        if *step == Step::Key {
            // A struct skips an unknown field, while a map must read every value.
            return Some((self.places[(*parent)?].with_unknown_field()?, true));
        }
        Some((Edit::unknown_variant(word, false), false))
    }

    pub(super) fn child(&self, parent: PlaceId, step: &Step) -> Option<PlaceId> {
        self.places[parent].children.iter().copied().find(|child| self.places[*child].step == *step)
    }

    fn ancestry(&self, place: PlaceId) -> impl Iterator<Item = &Place> {
        std::iter::successors(Some(&self.places[place]), |it| Some(&self.places[it.parent?]))
    }
}

impl Place {
    pub(crate) fn parent(&self) -> Option<PlaceId> {
        self.parent
    }

    /// The number of values other than `None`.
    pub(crate) fn count(&self) -> u64 {
        self.values.count
    }

    /// The name of a field, or of a variant with data.
    pub(crate) fn field_name(&self) -> Option<&str> {
        if let Step::Field(name) = &self.step { Some(name) } else { None }
    }

    pub(crate) fn is_variant(&self) -> bool {
        matches!(self.step, Step::Variant(_))
    }

    pub(crate) fn is_key(&self) -> bool {
        self.step == Step::Key
    }

    /// Whether nothing shows the type of its contents: it has only `None` or empty collections.
    pub(crate) fn is_empty(&self) -> bool {
        self.children.is_empty() && self.values.count == self.values.compounds
    }

    /// Whether a state without this place can hold the same. The places within it count by themselves.
    pub(crate) fn is_blank(&self) -> bool {
        self.values.digest == 0 && self.values.optional_blanks == 0
    }

    /// Whether its values are bytes, which often hold another encoding.
    pub(crate) fn is_opaque(&self) -> bool {
        let Values { count, bytes, byte_strings, .. } = self.values;
        byte_strings > 0 || self.step == Step::Item && bytes == count && count >= MIN_BYTES
    }

    /// Whether both have the same values, in any order.
    pub(crate) fn has_values_of(&self, other: &Self) -> bool {
        let [own, others] = [self.values, other.values];
        let keeps_options = own.optional_blanks <= others.blanks && others.optional_blanks <= own.blanks;
        own.digest == others.digest && keeps_options || self.has_text_of(other)
    }

    /// Whether the values that both have are in the same order.
    pub(crate) fn has_order_of(&self, other: &Self) -> bool {
        self.values.ordered_digest == other.values.ordered_digest
    }

    /// Returns edits after which only a decoder that skips this field or variant accepts the state. The first is that of
    /// the first value.
    pub(crate) fn poisons(&self) -> impl Iterator<Item = Edit> {
        self.firsts.iter().filter_map(|(_, value)| match self.step {
            Step::Field(_) => Some(Edit::poison(value.clone())),
            Step::Variant(_) => Some(Edit::unknown_variant(value.clone(), self.defines_name)),
            Step::Item | Step::Key => None,
        })
    }

    /// Returns an edit that adds a field to the first record here. Only a decoder that skips it accepts the state.
    pub(crate) fn with_field(&self, name: &str) -> Option<Edit> {
        Some(Edit::poisoned_field(self.first_entries?, name))
    }

    /// The same, with a name that no type has.
    pub(crate) fn with_unknown_field(&self) -> Option<Edit> {
        self.with_field("\0")
    }

    /// Whether one has strings, and the other variants with these names.
    fn has_text_of(&self, other: &Self) -> bool {
        let [own, others] = [self.values, other.values];
        own.digest != others.digest
            && own.digest.wrapping_add(own.names_digest) == others.digest.wrapping_add(others.names_digest)
    }

    pub(super) fn name(&self) -> Option<&str> {
        match &self.step {
            Step::Field(name) | Step::Variant(name) => Some(name),
            Step::Item | Step::Key => None,
        }
    }
}

//! Lists the places in a state at which values are stored, with a digest of each one's values.
//!
//! All items of a collection share one place, so an outline is as large as the state's type, however large the state is.
//! Digests ignore the order of values, whether they are optional, and the types of equal numbers.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::ops::Range;

use twox_hash::XxHash3_64;

use super::tokens::{StateError, Token, Tokens};
use crate::backend_state::row_format::tag;

/// Maximum number of places.
const MAX_PLACES: usize = 1 << 14;

/// Maximum nesting of values.
const MAX_DEPTH: usize = 1 << 17;

/// Strings are hashed in blocks of this size, so that their digests do not depend on how they were read.
const BLOCK_BYTES: usize = 64 << 10;

/// The position of a place in its outline.
type PlaceId = usize;

/// The places of a state. Each follows its parent, and the first is the state itself.
pub(crate) struct Outline {
    places: Vec<Place>,
}

/// A path into a state, and the values there.
pub(crate) struct Place {
    parent: Option<PlaceId>,
    step: Step,
    /// A field of a recursive type leads back to an ancestor.
    children: BTreeMap<Step<usize>, PlaceId>,
    /// The number of values other than `None`.
    count: u64,
    digest: u64,
    /// Where the first value is in the state.
    first: Range<u64>,
    /// Whether that value is the first use of a variant's name.
    defines_name: bool,
}

/// The way from a place to one of its children. `N` is a name, or its number in one state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step<N = String> {
    /// A field, or a variant with data.
    Field(N),
    /// A variant without data.
    Variant(N),
    /// An item of a sequence, or a value of a map.
    Item,
    Key,
}

/// Replaces a range of a state with `before`, the range itself if `keeps_range`, and `after`.
pub(crate) struct Edit {
    pub(crate) range: Range<u64>,
    pub(crate) before: &'static [u8],
    pub(crate) keeps_range: bool,
    pub(crate) after: &'static [u8],
}

/// How a place of one state relates to another state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Match {
    /// It has the same values there, and so have all places within it.
    Equal,
    /// Only places within it differ.
    EqualButWithin,
    /// It has other values there.
    Changed,
    /// The other state has no such place.
    Missing,
}

impl Outline {
    pub(crate) fn of(state: impl BufRead) -> Result<Self, StateError> {
        let places = vec![Place::new(None, Step::Item)];
        Scan { tokens: Tokens::open(state)?, places, open: Vec::new(), block: Vec::new(), used_names: 0 }.run()
    }

    pub(crate) fn places(&self) -> &[Place] {
        &self.places
    }

    /// Returns the names of the fields that lead to a place, joined by dots. The state itself is called `state`.
    pub(crate) fn path(&self, place: PlaceId) -> String {
        let ancestors = std::iter::successors(Some(&self.places[place]), |it| Some(&self.places[it.parent?]));
        let mut names: Vec<&str> = ancestors.filter_map(Place::name).collect();
        names.reverse();
        if names.is_empty() { "state".to_owned() } else { names.join(".") }
    }

    /// Returns how each place relates to another state.
    pub(crate) fn compare(&self, other: &Self) -> Vec<Match> {
        let mut twins = vec![Some(0)];
        for place in &self.places[1..] {
            let parent = place.parent.and_then(|parent| twins[parent]);
            let mut candidates = parent.iter().flat_map(|parent| other.places[*parent].children.values().copied());
            twins.push(candidates.find(|twin| other.places[*twin].step == place.step));
        }

        let of_twin = |(place, twin): (&Place, &Option<PlaceId>)| match twin {
            None => Match::Missing,
            Some(twin) if other.places[*twin].digest == place.digest => Match::Equal,
            Some(_) => Match::Changed,
        };
        let mut matches: Vec<_> = self.places.iter().zip(&twins).map(of_twin).collect();

        for (id, place) in self.places.iter().enumerate().rev() {
            let Some(parent) = place.parent.filter(|_| matches[id] != Match::Equal) else { continue };
            if place.name().is_none() && matches[id] == Match::Missing && matches[parent] != Match::Missing {
                // The collection has lost its items.
                matches[parent] = Match::Changed;
            } else if matches[parent] == Match::Equal {
                matches[parent] = Match::EqualButWithin;
            }
        }
        matches
    }
}

impl Place {
    fn new(parent: Option<PlaceId>, step: Step) -> Self {
        Self { parent, step, children: BTreeMap::new(), count: 0, digest: 0, first: 0..0, defines_name: false }
    }

    pub(crate) fn parent(&self) -> Option<PlaceId> {
        self.parent
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn is_variant(&self) -> bool {
        matches!(self.step, Step::Variant(_))
    }

    /// Returns an edit after which only a decoder that skips this field or variant accepts the state.
    pub(crate) fn poison(&self) -> Option<Edit> {
        /// No type is a sequence of invalid text, a unit and a boolean. The value stays, since it can define names.
        const MIXED_ITEMS: &[u8] = &[tag::SEQ, tag::BYTES, tag::SMALL | 1, 0xff, tag::UNIT, tag::TRUE];
        const NEW_UNKNOWN_NAME: &[u8] = &[tag::NEW_NAME, tag::SMALL | 1, 0];
        const UNKNOWN_NAME: &[u8] = &[tag::STR, tag::SMALL | 1, 0];

        let range = self.first.clone();
        match self.step {
            Step::Field(_) => Some(Edit { range, before: MIXED_ITEMS, keeps_range: true, after: &[tag::END] }),
            Step::Variant(_) => {
                let before = if self.defines_name { NEW_UNKNOWN_NAME } else { UNKNOWN_NAME };
                Some(Edit { range, before, keeps_range: false, after: &[] })
            }
            Step::Item | Step::Key => None,
        }
    }

    fn name(&self) -> Option<&str> {
        match &self.step {
            Step::Field(name) | Step::Variant(name) => Some(name),
            Step::Item | Step::Key => None,
        }
    }
}

/// One pass over a state.
struct Scan<R> {
    tokens: Tokens<R>,
    places: Vec<Place>,
    /// The sequences and maps that have begun and not ended.
    open: Vec<Compound>,
    block: Vec<u8>,
    /// How many names the state has defined so far.
    used_names: usize,
}

struct Compound {
    place: PlaceId,
    /// Whether it is the first value of its place.
    is_first: bool,
    expects: Expected,
}

#[derive(Clone, Copy)]
enum Expected {
    Item,
    Key,
    /// The value of a map, with the place that its key has chosen.
    Value(PlaceId),
}

impl<R: BufRead> Scan<R> {
    fn run(mut self) -> Result<Outline, StateError> {
        let start = self.tokens.offset();
        let token = self.tokens.next()?;
        self.value(0, start, token)?;

        while let Some(&Compound { place, is_first, expects }) = self.open.last() {
            let start = self.tokens.offset();
            match (expects, self.tokens.next()?) {
                (Expected::Item | Expected::Key, Token::End) => {
                    self.open.pop();
                    if is_first {
                        self.places[place].first.end = self.tokens.offset();
                    }
                }
                (Expected::Key, Token::Name(number)) => {
                    self.used_names = self.used_names.max(number + 1);
                    let field = self.child(place, Step::Field(number))?;
                    self.expect(Expected::Value(field));
                }
                (Expected::Key, token) => {
                    let key = self.child(place, Step::Key)?;
                    let item = self.child(place, Step::Item)?;
                    self.expect(Expected::Value(item));
                    self.value(key, start, token)?;
                }
                (Expected::Value(value), token) => {
                    self.expect(Expected::Key);
                    self.value(value, start, token)?;
                }
                (Expected::Item, token) => {
                    let item = self.child(place, Step::Item)?;
                    self.value(item, start, token)?;
                }
            }
        }

        self.tokens.finish()?;
        Ok(Outline { places: self.places })
    }

    fn expect(&mut self, expects: Expected) {
        self.open.last_mut().expect("a map is open").expects = expects;
    }

    /// Records a value that begins with this token, at the offset `start`.
    fn value(&mut self, id: PlaceId, start: u64, mut token: Token) -> Result<(), StateError> {
        let mut token_start = start;
        while token == Token::Some {
            token_start = self.tokens.offset();
            token = self.tokens.next()?;
        }

        let hash = self.hash(token)?;
        let place = &mut self.places[id];
        // Each item counts, so that a collection cannot shrink unnoticed. An empty field need not be stored.
        let weight = u64::from(place.name().is_none());
        place.digest = place.digest.wrapping_add(hash).wrapping_add(weight);
        place.count += u64::from(token != Token::None);
        let is_first = place.first.start == 0;
        if is_first {
            place.first = start..self.tokens.offset();
        }

        match token {
            Token::Seq | Token::Map if self.open.len() == MAX_DEPTH => return Err(StateError::TooMany("levels")),
            Token::Seq => self.open.push(Compound { place: id, is_first, expects: Expected::Item }),
            Token::Map => self.open.push(Compound { place: id, is_first, expects: Expected::Key }),
            Token::Name(number) => self.variant(id, number, token_start)?,
            Token::End => return Err(self.tokens.invalid("a value is missing")),
            _ => {}
        }
        Ok(())
    }

    fn variant(&mut self, parent: PlaceId, number: usize, start: u64) -> Result<(), StateError> {
        let id = self.child(parent, Step::Variant(number))?;
        let place = &mut self.places[id];
        if place.count == 0 {
            place.first = start..self.tokens.offset();
            place.defines_name = number >= self.used_names;
        }
        place.count += 1;
        place.digest += 1;
        self.used_names = self.used_names.max(number + 1);
        Ok(())
    }

    /// Returns the hash of a scalar, or zero for any other token.
    fn hash(&mut self, token: Token) -> Result<u64, StateError> {
        let of_integer = |is_negative: bool, magnitude: u128| {
            XxHash3_64::oneshot_with_seed(1 + u64::from(is_negative), &magnitude.to_le_bytes())
        };
        let of_float = |float: f64| match float.abs() as u128 {
            magnitude if magnitude < u128::MAX && magnitude as f64 == float.abs() => of_integer(float < 0.0, magnitude),
            _ if float.is_nan() => 1,
            _ => XxHash3_64::oneshot_with_seed(3, &float.to_le_bytes()),
        };
        Ok(match token {
            Token::Bool(value) => XxHash3_64::oneshot_with_seed(4, &[value.into()]),
            Token::Unsigned(number) => of_integer(false, number),
            Token::Negative(number) => of_integer(true, number.unsigned_abs()),
            Token::F32(float) => of_float(float.into()),
            Token::F64(float) => of_float(float),
            Token::Char(character) => XxHash3_64::oneshot(character.encode_utf8(&mut [0; 4]).as_bytes()),
            Token::Str | Token::Bytes => self.hash_contents()?,
            Token::Unit | Token::None | Token::Some | Token::Name(_) | Token::Seq | Token::Map | Token::End => 0,
        })
    }

    fn hash_contents(&mut self) -> Result<u64, StateError> {
        let block = &mut self.block;
        let mut hash = 0;
        block.clear();
        self.tokens.read_contents(|mut piece| {
            while let Some((head, rest)) = piece.split_at_checked(BLOCK_BYTES - block.len()) {
                block.extend_from_slice(head);
                hash = XxHash3_64::oneshot_with_seed(hash, block);
                block.clear();
                piece = rest;
            }
            block.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(XxHash3_64::oneshot_with_seed(hash, block))
    }

    /// Returns the place to which a step leads, and adds it if it is new.
    fn child(&mut self, parent: PlaceId, numbered: Step<usize>) -> Result<PlaceId, StateError> {
        if let Some(child) = self.places[parent].children.get(&numbered) {
            return Ok(*child);
        }

        let step = match numbered {
            Step::Field(number) => Step::Field(self.tokens.name(number).to_owned()),
            Step::Variant(number) => Step::Variant(self.tokens.name(number).to_owned()),
            Step::Item => Step::Item,
            Step::Key => Step::Key,
        };
        // A tree would otherwise have a place for each of its nodes.
        let ancestors = std::iter::successors(Some(parent), |id| self.places[*id].parent);
        let fields = ancestors.filter(|id| matches!(self.places[*id].step, Step::Field(_)));
        // A state can define a name twice.
        let siblings = self.places[parent].children.values().copied();
        let known = siblings.chain(fields).find(|id| self.places[*id].step == step);

        let child = match known {
            Some(known) => known,
            None if self.places.len() == MAX_PLACES => return Err(StateError::TooMany("different fields")),
            None => {
                self.places.push(Place::new(Some(parent), step));
                self.places.len() - 1
            }
        };
        self.places[parent].children.insert(numbered, child);
        Ok(child)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::backend_state::row_format::write_with_length;

    const PREFIX: &[u8] = b"\xffzraft state 1\n";

    fn outline(value: &[&[u8]]) -> Result<Outline, StateError> {
        Outline::of([&[PREFIX], value].concat().concat().as_slice())
    }

    /// A chain of records, each of which has the fields `v` and `n`.
    fn chain(length: usize) -> Result<Outline, StateError> {
        let first = [tag::MAP, tag::NEW_NAME, 0x81, b'v', 0x80, tag::NEW_NAME, 0x81, b'n'];
        let next = [tag::SOME, tag::MAP, tag::NAME, 0x80, 0x80, tag::NAME, 0x81].repeat(length - 1);
        outline(&[&first, &next, &[tag::NONE], &[tag::END].repeat(length)])
    }

    #[test]
    fn a_recursive_type_has_few_places_and_a_bounded_depth() {
        let long = chain(MAX_DEPTH).unwrap();
        assert_eq!(Vec::from_iter((0..long.places.len()).map(|id| long.path(id))), ["state", "v", "n", "n.v"]);
        assert_eq!(long.compare(&chain(9).unwrap())[3], Match::Changed);
        assert!(matches!(chain(MAX_DEPTH + 1), Err(StateError::TooMany(_))));
    }

    #[test]
    fn a_digest_does_not_depend_on_the_pieces_of_a_string() {
        let mut state = PREFIX.to_vec();
        write_with_length(&mut state, tag::STR, &Vec::from_iter((0..3 * BLOCK_BYTES).map(|at| at as u8)));
        let [whole, in_pieces] = [state.len(), 1000]
            .map(|capacity| Outline::of(std::io::BufReader::with_capacity(capacity, state.as_slice())).unwrap());
        assert_eq!(whole.compare(&in_pieces), [Match::Equal]);

        state[100] ^= 1;
        assert_eq!(whole.compare(&Outline::of(state.as_slice()).unwrap()), [Match::Changed]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_equal_themselves(tags in prop::collection::vec(prop_oneof![0..23u8, 0x80..0x83u8], 0..12)) {
            if let Ok(outline) = outline(&[&[tag::SEQ], &tags, &[tag::END]]) {
                prop_assert!(outline.compare(&outline).iter().all(|found| *found == Match::Equal));
            }
        }
    }
}

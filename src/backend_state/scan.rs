//! Builds the [`Outline`] of a state in one pass.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::ops::Range;

use twox_hash::XxHash3_64;

use super::outline::{Outline, Place, PlaceId, Routes, Step};
use super::tokens::{StateError, Token, Tokens};

/// Maximum number of places.
const MAX_PLACES: usize = 1 << 14;

/// Maximum nesting of values.
const MAX_DEPTH: usize = 1 << 17;

/// Strings are hashed in blocks of this size, so that their digests do not depend on how they were read.
const BLOCK_BYTES: usize = 64 << 10;

/// Strings can only be names if a place has at most this many different ones, each of at most this size.
const MAX_WORDS: usize = 128;
const MAX_WORD_BYTES: u64 = 64;

/// Maximum number of tags for which a place notes its first value.
const MAX_TAGS: usize = 32;

impl Outline {
    /// Reads the strings at the places `names` as those of fields or variants.
    pub(crate) fn of(state: impl BufRead, names: &Routes) -> Result<Self, StateError> {
        let mut scan = Scan {
            tokens: Tokens::open(state)?,
            names,
            outline: Self { places: Vec::new() },
            progress: Vec::new(),
            open: Vec::new(),
            block: Vec::new(),
            used_names: 0,
        };
        scan.add_place(None, Step::Item)?;
        scan.run()
    }
}

struct Scan<'a, R> {
    tokens: Tokens<R>,
    names: &'a Routes,
    outline: Outline,
    /// For each place.
    progress: Vec<Progress>,
    /// The sequences and maps that have begun and not ended.
    open: Vec<Compound>,
    /// The last block of the latest string.
    block: Vec<u8>,
    /// How many names the state has defined so far.
    used_names: usize,
}

/// What only the scan needs to know about a place.
struct Progress {
    children: BTreeMap<Link, PlaceId>,
    /// Whether its strings are names.
    has_names: bool,
    /// The hashes of its strings, until a value has ruled out that they are names.
    words: Option<BTreeSet<u64>>,
}

/// A [`Step`] with the number of its name, or with the hash of a string.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Field(usize),
    Variant(usize),
    TextField(u64),
    TextVariant(u64),
    Item,
    Key,
}

#[derive(Clone, Copy)]
struct Compound {
    place: PlaceId,
    /// Its number among the first values of its place, if it is one.
    first: Option<usize>,
    /// The hash of the word that begins it or the record around it, which might be the tag of an enum.
    tag: u64,
    expects: Expected,
    /// A hash of its positions in the sequences around it.
    position: u64,
    /// The number of its items or keys so far.
    length: u64,
}

#[derive(Clone, Copy)]
enum Expected {
    Item,
    Key,
    /// The value of a map, with the place that its key has chosen.
    Value(PlaceId),
}

impl<R: BufRead> Scan<'_, R> {
    fn run(mut self) -> Result<Outline, StateError> {
        let start = self.tokens.offset();
        let token = self.tokens.next()?;
        self.value(0, start, token, 0)?;

        while let Some(&Compound { place, first, expects, position, length, .. }) = self.open.last() {
            let start = self.tokens.offset();
            match (expects, self.tokens.next()?) {
                (Expected::Item | Expected::Key, Token::End) => {
                    self.open.pop();
                    if let Some(first) = first {
                        self.outline.places[place].firsts[first].1.end = self.tokens.offset();
                    }
                }
                (Expected::Key, token) => self.key(place, start, token, mix(position, length))?,
                (Expected::Value(value), token) => {
                    self.expect(Expected::Key);
                    self.value(value, start, token, position)?;
                }
                (Expected::Item, token) => {
                    let item = self.child(place, Link::Item)?;
                    self.expect(Expected::Item);
                    self.value(item, start, token, mix(position, length))?;
                }
            }
        }

        self.tokens.finish()?;
        Ok(self.outline)
    }

    fn expect(&mut self, expects: Expected) {
        let compound = self.open.last_mut().expect("a sequence or a map is open");
        compound.expects = expects;
        compound.length += u64::from(!matches!(expects, Expected::Key));
    }

    /// Records a key of a map, and chooses the place of its value.
    fn key(&mut self, map: PlaceId, start: u64, token: Token, position: u64) -> Result<(), StateError> {
        let field = if let Token::Name(number) = token {
            self.used_names = self.used_names.max(number + 1);
            Link::Field(number)
        } else {
            let key = self.child(map, Link::Key)?;
            if !self.progress[key].has_names || !self.is_word(token) {
                let item = self.child(map, Link::Item)?;
                self.expect(Expected::Value(item));
                return self.value(key, start, token, position);
            }
            Link::TextField(self.hash_contents()?)
        };

        let field = self.child(map, field)?;
        self.expect(Expected::Value(field));
        Ok(())
    }

    /// Records a value that begins with this token, at the offset `start`.
    fn value(&mut self, id: PlaceId, start: u64, mut token: Token, position: u64) -> Result<(), StateError> {
        let mut token_start = start;
        while token == Token::Some {
            token_start = self.tokens.offset();
            token = self.tokens.next()?;
        }
        let range = token_start..self.tokens.offset();
        let is_word = self.is_word(token);
        let hash = self.hash(token)?;

        let variant = match token {
            Token::Name(number) => Some(Link::Variant(number)),
            _ if is_word && self.progress[id].has_names => Some(Link::TextVariant(hash)),
            _ => None,
        };
        let (first, tag) = self.note_first(id, start..range.end, (is_word || variant.is_some()).then_some(hash));
        let place = &mut self.outline.places[id];

        // Each item counts, so that a collection cannot shrink unnoticed. A blank field need not be stored.
        let weight = u64::from(place.name().is_none());
        let values = &mut place.values;
        values.digest = values.digest.wrapping_add(weight);
        if token == Token::None {
            return Ok(());
        }

        values.count += 1;
        values.compounds += u64::from(matches!(token, Token::Seq | Token::Map));
        values.byte_strings += u64::from(token == Token::Bytes);
        values.bytes += u64::from(matches!(token, Token::Unsigned(..=255)));
        if variant.is_some() {
            values.names_digest = values.names_digest.wrapping_add(hash);
        } else if hash == 0 {
            values.blanks += 1;
            values.optional_blanks += u64::from(token_start != start);
        } else {
            values.digest = values.digest.wrapping_add(hash);
            values.ordered_digest = values.ordered_digest.wrapping_add(mix(hash, position));
        }

        if let Some(variant) = variant {
            return self.variant(id, variant, range, position);
        }
        self.note_word(id, is_word.then_some(hash), range);
        self.open_compound(Compound { place: id, first, tag, expects: Expected::Item, position, length: 0 }, token)
    }

    /// Notes where a value is if it is the first after its tag. Returns its number among those, and the tag. `word` is
    /// its hash if it could be a tag itself.
    fn note_first(&mut self, id: PlaceId, range: Range<u64>, word: Option<u64>) -> (Option<usize>, u64) {
        let place = &mut self.outline.places[id];
        let tag = self.open.last().map_or(0, |record| record.tag);
        if let Some((record, word)) = self.open.last_mut().zip(word)
            && record.length == 1
            && place.field_name().is_some()
        {
            record.tag = word;
        }

        let is_first = place.firsts.len() < MAX_TAGS && place.firsts.iter().all(|(known, _)| *known != tag);
        if is_first {
            place.firsts.push((tag, range));
        }
        (is_first.then(|| place.firsts.len() - 1), tag)
    }

    fn open_compound(&mut self, compound: Compound, token: Token) -> Result<(), StateError> {
        match token {
            Token::Seq | Token::Map if self.open.len() == MAX_DEPTH => return Err(StateError::TooMany("levels")),
            Token::Seq => self.open.push(compound),
            Token::Map => {
                self.outline.places[compound.place].first_entries.get_or_insert(self.tokens.offset());
                self.open.push(Compound { expects: Expected::Key, ..compound });
            }
            Token::End => return Err(self.tokens.invalid("a value is missing")),
            _ => {}
        }
        Ok(())
    }

    fn variant(&mut self, parent: PlaceId, link: Link, name: Range<u64>, position: u64) -> Result<(), StateError> {
        let id = self.child(parent, link)?;
        let place = &mut self.outline.places[id];
        if place.values.count == 0 {
            place.firsts.push((0, name));
            place.defines_name = matches!(link, Link::Variant(number) if number >= self.used_names);
        }
        place.values.count += 1;
        place.values.digest += 1;
        place.values.ordered_digest = place.values.ordered_digest.wrapping_add(mix(1, position));

        if let Link::Variant(number) = link {
            self.used_names = self.used_names.max(number + 1);
        }
        Ok(())
    }

    /// Whether the latest token is a string that is short enough for a name.
    fn is_word(&self, token: Token) -> bool {
        token == Token::Str && (1..=MAX_WORD_BYTES).contains(&self.tokens.unread_bytes())
    }

    /// Follows whether the values of a place can be names. `word` is the hash of a short string.
    fn note_word(&mut self, id: PlaceId, word: Option<u64>, range: Range<u64>) {
        let Some(words) = &mut self.progress[id].words else { return };
        let place = &mut self.outline.places[id];

        // A decoder refuses an unknown date or number just like an unknown variant.
        let is_name = || {
            let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-".contains(byte);
            place.step == Step::Key || self.block[0].is_ascii_alphabetic() && self.block.iter().all(is_in_name)
        };
        match word {
            Some(word) if words.contains(&word) => {}
            Some(word) if words.len() < MAX_WORDS && is_name() => {
                words.insert(word);
                place.first_word.get_or_insert(range);
            }
            _ => {
                self.progress[id].words = None;
                place.first_word = None;
            }
        }
    }

    /// Returns the hash of a scalar or a name, or zero for a blank.
    fn hash(&mut self, token: Token) -> Result<u64, StateError> {
        let of_integer = |is_negative: bool, magnitude: u128| match magnitude {
            0 => 0,
            _ => XxHash3_64::oneshot_with_seed(1 + u64::from(is_negative), &magnitude.to_le_bytes()),
        };
        let of_float = |float: f64| match float.abs() as u128 {
            magnitude if magnitude < u128::MAX && magnitude as f64 == float.abs() => of_integer(float < 0.0, magnitude),
            _ if float.is_nan() => 1,
            _ => XxHash3_64::oneshot_with_seed(3, &float.to_le_bytes()),
        };
        Ok(match token {
            Token::Bool(true) => XxHash3_64::oneshot_with_seed(4, &[1]),
            Token::Unsigned(number) => of_integer(false, number),
            Token::Negative(number) => of_integer(true, number.unsigned_abs()),
            Token::F32(float) => of_float(float.into()),
            Token::F64(float) => of_float(float),
            Token::Char(character) => XxHash3_64::oneshot(character.encode_utf8(&mut [0; 4]).as_bytes()),
            Token::Name(number) => XxHash3_64::oneshot(self.tokens.name(number).as_bytes()),
            Token::Str | Token::Bytes if self.tokens.unread_bytes() > 0 => self.hash_contents()?,
            _ => 0,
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

    /// Returns the place to which a link leads, and adds it if it is new.
    fn child(&mut self, parent: PlaceId, link: Link) -> Result<PlaceId, StateError> {
        if let Some(child) = self.progress[parent].children.get(&link) {
            return Ok(*child);
        }

        let text = || String::from_utf8_lossy(&self.block).into_owned();
        let step = match link {
            Link::Field(number) => Step::Field(self.tokens.name(number).to_owned()),
            Link::Variant(number) => Step::Variant(self.tokens.name(number).to_owned()),
            Link::TextField(_) => Step::Field(text()),
            Link::TextVariant(_) => Step::Variant(text()),
            Link::Item => Step::Item,
            Link::Key => Step::Key,
        };

        // A state can define a name twice.
        let child = match self.outline.child(parent, &step) {
            Some(child) => child,
            None => self.add_child(parent, step)?,
        };
        self.progress[parent].children.insert(link, child);
        Ok(child)
    }

    fn add_child(&mut self, parent: PlaceId, step: Step) -> Result<PlaceId, StateError> {
        // A tree would otherwise have a place for each of its nodes.
        let places = &self.outline.places;
        let mut ancestors = std::iter::successors(Some(parent), |id| places[*id].parent);
        let ancestor = ancestors.find(|id| matches!(step, Step::Field(_)) && places[*id].step == step);

        let child = ancestor.map_or_else(|| self.add_place(Some(parent), step), Ok)?;
        self.outline.places[parent].children.push(child);
        Ok(child)
    }

    fn add_place(&mut self, parent: Option<PlaceId>, step: Step) -> Result<PlaceId, StateError> {
        let id = self.outline.places.len();
        if id == MAX_PLACES {
            return Err(StateError::TooMany("different fields"));
        }

        self.outline.places.push(Place { parent, step, ..Place::default() });
        let has_names = !self.names.is_empty() && self.names.contains(&self.outline.route(id));
        self.progress.push(Progress { children: BTreeMap::new(), has_names, words: Some(BTreeSet::new()) });
        Ok(id)
    }
}

/// Combines two hashes, so that their order matters.
fn mix(first: u64, second: u64) -> u64 {
    XxHash3_64::oneshot_with_seed(first, &second.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::backend_state::row_format::{tag, write_with_length};

    const PREFIX: &[u8] = b"\xffzraft state 1\n";

    fn outline(value: &[&[u8]]) -> Result<Outline, StateError> {
        Outline::of([&[PREFIX], value].concat().concat().as_slice(), &Routes::new())
    }

    /// A chain of records, each of which has the fields `v` and `n`.
    fn chain(length: usize) -> Result<Outline, StateError> {
        let first = [tag::MAP, tag::NEW_NAME, 0x81, b'v', 0x81, tag::NEW_NAME, 0x81, b'n'];
        let next = [tag::SOME, tag::MAP, tag::NAME, 0x80, 0x81, tag::NAME, 0x81].repeat(length - 1);
        outline(&[&first, &next, &[tag::NONE], &[tag::END].repeat(length)])
    }

    #[test]
    fn a_recursive_type_has_few_places_and_a_bounded_depth() {
        let long = chain(MAX_DEPTH).unwrap();
        assert_eq!(Vec::from_iter((0..long.places.len()).map(|id| long.path(id))), ["state", "v", "n", "n.v"]);
        assert!(!long.find_unchanged(&chain(9).unwrap())[3]);
        assert!(matches!(chain(MAX_DEPTH + 1), Err(StateError::TooMany(_))));
    }

    #[test]
    fn a_digest_does_not_depend_on_the_pieces_of_a_string() {
        let mut state = PREFIX.to_vec();
        write_with_length(&mut state, tag::STR, &Vec::from_iter((0..3 * BLOCK_BYTES).map(|at| at as u8)));
        let read = |state: &[u8], capacity| {
            Outline::of(std::io::BufReader::with_capacity(capacity, state), &Routes::new()).unwrap()
        };
        let whole = read(&state, state.len());
        assert_eq!(whole.find_unchanged(&read(&state, 1000)), [true]);

        state[100] ^= 1;
        assert_eq!(whole.find_unchanged(&read(&state, 1000)), [false]);
    }

    #[test]
    fn a_blank_may_be_left_out_or_become_optional_but_an_optional_one_must_stay() {
        let record = |value: &[u8]| outline(&[&[tag::MAP, tag::NEW_NAME, 0x81, b'v'], value, &[tag::END]]).unwrap();
        let [zero, optional_zero, none] = [&[0x80][..], &[tag::SOME, 0x80], &[tag::NONE]].map(record);
        let are_equal = |one: &Outline, other: &Outline| one.places[1].has_values_of(&other.places[1]);

        assert!(are_equal(&zero, &optional_zero) && zero.places[1].is_blank() && none.places[1].is_blank());
        assert!(!are_equal(&optional_zero, &none) && !are_equal(&none, &optional_zero));
        assert!(!optional_zero.places[1].is_blank());
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_equal_themselves(tags in prop::collection::vec(prop_oneof![0..23u8, 0x80..0x83u8], 0..12)) {
            if let Ok(outline) = outline(&[&[tag::SEQ], &tags, &[tag::END]]) {
                prop_assert!(outline.find_unchanged(&outline)[0]);
            }
        }
    }
}

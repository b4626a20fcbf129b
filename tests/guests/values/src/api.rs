//! The backend's messages, and a generator of values. This file depends only on serde, so that tests can include it.
//!
//! A query is a key, and each reply is the `Option<Value>` that the key then has.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How deeply a generated value nests.
const MAX_DEPTH: u32 = 3;

/// A command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Stores a value under a key.
    Store(u64, Value),
    /// Stores the [`Sample`] of a seed under that seed. The reply can then have a value that no command could carry.
    Generate(u64),
}

/// A value. Floats are equal only if their bits are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Value {
    Empty,
    Unit(()),
    Bool(bool),
    Integers(i8, u32, i64, u64),
    WideIntegers(i128, u128),
    Single(Single),
    Double(Double),
    Text(char, String),
    Bytes(Vec<u8>),
    MaybeFloats {
        single: Option<Single>,
        double: Option<Double>,
    },
    MaybeUnit(Option<()>),
    MaybeTwice(Option<Option<u8>>),
    Maybe(Option<Box<Value>>),
    Outcome(Result<Box<Value>, Option<u8>>),
    List(Vec<Value>),
    ByText(BTreeMap<String, Value>),
    ByInteger(BTreeMap<i128, Value>),
    ByFloat(BTreeMap<Double, Value>),
    ByOption(BTreeMap<Option<bool>, Value>),
    ByPair(BTreeMap<(u8, u8), Value>),
    Sparse {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        first: Vec<u8>,
        second: Vec<u8>,
    },
}

/// An `f32` that is compared by its bits.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Single(f32);

/// An `f64` that is compared by its bits.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Double(f64);

impl PartialEq for Single {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl PartialEq for Double {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Double {}

impl PartialOrd for Double {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Double {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

/// A generated value, and which codecs can represent it.
pub struct Sample {
    /// The value.
    pub value: Value,
    /// Whether JSON can.
    pub fits_json: bool,
    /// Whether bincode can.
    pub fits_bincode: bool,
}

impl Sample {
    /// Returns the same sample for a seed on every platform.
    pub fn new(seed: u64) -> Self {
        let mut generator = Generator { state: seed, fits_json: true, fits_bincode: true };
        let value = generator.value(MAX_DEPTH);
        Self { value, fits_json: generator.fits_json, fits_bincode: generator.fits_bincode }
    }
}

struct Generator {
    state: u64,
    fits_json: bool,
    fits_bincode: bool,
}

impl Generator {
    fn value(&mut self, depth: u32) -> Value {
        let inner = |this: &mut Self| this.value(depth - 1);
        match self.below(if depth == 0 { 13 } else { 21 }) {
            0 => Value::Empty,
            1 => Value::Unit(()),
            2 => Value::Bool(self.flip()),
            3 => Value::Integers(self.bits(8) as i8, self.bits(32) as u32, self.bits(64) as i64, self.bits(64) as u64),
            4 => Value::WideIntegers(self.bits(128) as i128, self.bits(128)),
            5 => Value::Single(self.single()),
            6 => Value::Double(self.double()),
            7 => Value::Text(self.character(), self.text()),
            8 => Value::Bytes(self.list(Self::byte)),
            9 => Value::MaybeFloats { single: self.maybe(Self::single), double: self.maybe(Self::double) },
            10 => {
                let unit = self.maybe(|_| ());
                self.fits_json &= unit.is_none();
                Value::MaybeUnit(unit)
            }
            11 => {
                let twice = self.maybe(|this| this.maybe(Self::byte));
                self.fits_json &= twice != Some(None);
                Value::MaybeTwice(twice)
            }
            12 => {
                let first = self.list(Self::byte);
                self.fits_bincode &= !first.is_empty();
                Value::Sparse { first, second: self.list(Self::byte) }
            }
            13 => Value::Maybe(self.maybe(inner).map(Box::new)),
            14 => Value::Outcome(self.maybe(inner).map(Box::new).ok_or_else(|| self.maybe(Self::byte))),
            15 => Value::List(self.list(inner)),
            16 => Value::ByText(self.map(Self::text, inner)),
            17 => Value::ByInteger(self.map(|this| this.bits(128) as i128, inner)),
            18 => Value::ByFloat(self.map(Self::double, inner)),
            19 => {
                let map = self.map(|this| this.maybe(Self::flip), inner);
                self.fits_json &= !map.contains_key(&None);
                Value::ByOption(map)
            }
            _ => {
                let map = self.map(|this| (this.byte(), this.byte()), inner);
                self.fits_json &= map.is_empty();
                Value::ByPair(map)
            }
        }
    }

    fn single(&mut self) -> Single {
        let edges = [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, -0.0, f32::MAX, f32::from_bits(1), 0.1];
        let random = f32::from_bits(self.next() as u32);
        let float = self.edge_or(&edges, random);
        self.fits_json &= float.is_finite();
        Single(float)
    }

    fn double(&mut self) -> Double {
        let edges = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0, f64::MAX, f64::from_bits(1), 0.1];
        let random = f64::from_bits(self.next());
        let float = self.edge_or(&edges, random);
        self.fits_json &= float.is_finite();
        Double(float)
    }

    fn character(&mut self) -> char {
        let random = char::from_u32(self.below(char::MAX.into()) as u32).unwrap_or_default();
        self.edge_or(&['\0', '"', '\\', '\n', '\u{7f}', '\u{2028}', char::MAX], random)
    }

    fn text(&mut self) -> String {
        let random = self.list(Self::character).into_iter().collect();
        self.edge_or(&["null".to_owned(), "1".to_owned()], random)
    }

    /// Returns an integer of this width, which is often an extreme of its signed or unsigned type.
    fn bits(&mut self, width: u32) -> u128 {
        let max = u128::MAX >> (128 - width);
        let random = (u128::from(self.next()) << 64 | u128::from(self.next())) & max;
        let shortened = random >> self.below(width.into());
        self.edge_or(&[0, max, max / 2, max / 2 + 1, random], shortened)
    }

    fn byte(&mut self) -> u8 {
        self.bits(8) as u8
    }

    /// Generates no value for a key that it already has, since a discarded value must not count against a codec.
    fn map<K: Ord>(&mut self, key: impl Fn(&mut Self) -> K, value: impl Fn(&mut Self) -> Value) -> BTreeMap<K, Value> {
        let mut map = BTreeMap::new();
        for key in self.list(key) {
            map.entry(key).or_insert_with(|| value(self));
        }
        map
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.below(4)).map(|_| item(self)).collect()
    }

    fn maybe<T>(&mut self, item: impl Fn(&mut Self) -> T) -> Option<T> {
        self.flip().then(|| item(self))
    }

    fn edge_or<T: Clone>(&mut self, edges: &[T], other: T) -> T {
        edges.get(self.below(2 * edges.len() as u64) as usize).cloned().unwrap_or(other)
    }

    fn flip(&mut self) -> bool {
        self.below(2) == 0
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }

    /// SplitMix64.
    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

//! Checks with random keys that the encoding preserves order and round-trips.

use std::fmt::Debug;

use super::*;

/// An xorshift random number generator. It favors small values and values near the limits of a type, where bugs are
/// likely.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn below(&mut self, limit: u64) -> u64 {
        (self.next() >> 11) % limit
    }

    fn number(&mut self) -> i128 {
        let small = i128::from(self.below(600)) - 300;
        match self.below(4) {
            0 => small,
            1 => small << self.below(120),
            2 => i128::MAX - small.abs(),
            _ => i128::from(self.next()) << self.below(64),
        }
    }

    /// Draws from a small alphabet that includes the escape bytes.
    fn bytes(&mut self) -> Vec<u8> {
        (0..self.below(5)).map(|_| [0, 1, b'a', 0xfe, 0xff][self.below(5) as usize]).collect()
    }

    fn text(&mut self) -> String {
        (0..self.below(5)).map(|_| ['\0', '\u{1}', 'a', 'ä', '\u{10ffff}'][self.below(5) as usize]).collect()
    }
}

fn written<K: Key>(key: &K) -> Vec<u8> {
    let mut bytes = Vec::new();
    ToKey::<K>::write(key, &mut bytes);
    bytes
}

fn check<K: Key + Ord + Debug>(mut draw: impl FnMut(&mut Random) -> K) {
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    for _ in 0..3000 {
        let (one, other) = (draw(&mut random), draw(&mut random));
        let (first, second) = (written(&one), written(&other));
        assert_eq!(first.cmp(&second), one.cmp(&other), "{one:?} is {first:?}, {other:?} is {second:?}");
        // A key must still decode when another key follows it.
        let both = [first, second.clone()].concat();
        let mut rest = both.as_slice();
        assert_eq!((K::read(&mut rest), K::read(&mut rest)), (Some(one), Some(other)));
        assert!(rest.is_empty());

        let mut rest = both.as_slice();
        assert_eq!((K::skip_key(&mut rest), rest), (Some(()), second.as_slice()));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Small,
    Large,
}
crate::key!(
    enum Kind {
        Small,
        Large,
    }
);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Seat {
    kind: Kind,
    row: Option<String>,
    number: i16,
}
crate::key!(struct Seat { kind, row, number });

#[test]
fn bytes_sort_as_values_do() {
    check(|random| random.number() as u8);
    check(|random| random.number() as u32);
    check(|random| random.number() as u64);
    check(|random| random.number() as u128);
    check(|random| random.number() as i8);
    check(|random| random.number() as i16);
    check(|random| random.number() as i64);
    check(Random::number);
    check(|random| random.below(2) == 0);
    check(|random| random.text().chars().next().unwrap_or('b'));
    check(Random::bytes);
    check(Random::text);
    check(|random| (random.text(), random.number() as i32));
    check(|random| (random.bytes(), random.bytes(), random.text()));
    check(|random| (random.below(2) as u8, random.text(), Some(random.bytes()), random.below(3) as u8));
    check(|random| (random.below(2) == 0).then(|| random.text()));
    check(|random| Seat {
        kind: if random.below(2) == 0 { Kind::Small } else { Kind::Large },
        row: (random.below(3) > 0).then(|| random.text()),
        number: random.number() as i16,
    });
}

#[test]
fn invalid_bytes_do_not_decode() {
    assert_eq!(u32::read(&mut [1, 2, 3].as_slice()), None);
    assert_eq!(bool::read(&mut [2].as_slice()), None);
    assert_eq!(char::read(&mut [0, 0, 0xd8, 0].as_slice()), None);
    assert_eq!(Vec::<u8>::read(&mut [b'a', 0].as_slice()), None, "without its end");
    assert_eq!(Vec::<u8>::read(&mut [b'a', 0, 1].as_slice()), None);
    assert_eq!(String::read(&mut [0xff, 0, 0].as_slice()), None);
    assert_eq!(Kind::read(&mut [2].as_slice()), None);
}

#[test]
fn a_prefix_matches_exactly_its_keys() {
    let mut random = Random(7);
    for _ in 0..3000 {
        let (one, other) = (random.text(), random.text());
        let mut prefix = Vec::new();
        ToPrefix::<String>::write_prefix(one.as_str(), &mut prefix);
        assert_eq!(written(&other).starts_with(&prefix), other.starts_with(&one), "{one:?} {other:?}");
        let mut prefix = Vec::new();
        ToPrefix::<(String, u8)>::write_prefix(&(&one,), &mut prefix);
        assert_eq!(written(&(other.clone(), 3_u8)).starts_with(&prefix), one == other);
    }
}

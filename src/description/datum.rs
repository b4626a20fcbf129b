//! Decodes rows. Their encoding carries the names of fields and cases, so it needs no type.

use std::borrow::Cow;

use super::row_format::tag;
use crate::interface::ValueError;

/// Maximum nesting of a value that the host reads.
pub(super) const MAX_DEPTH: usize = 100;

/// Maximum total size of the names in a value, in bytes. A reference of two bytes can repeat a long one.
const MAX_NAME_BYTES: usize = 32 << 20;

/// The sequences and maps of a longer value are counted before they are decoded. Their spare capacity could otherwise
/// take several times the memory of their items.
const MAX_UNCOUNTED_BYTES: usize = 64 << 10;

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Datum<'a> {
    Unit,
    None,
    Some(Box<Datum<'a>>),
    Bool(bool),
    Unsigned(u128),
    Negative(i128),
    F32(f32),
    F64(f64),
    Char(char),
    /// A string, or the name of a field or a case.
    Text(&'a str),
    Bytes(&'a [u8]),
    /// A sequence of integers below 256.
    Packed(&'a [u8]),
    Seq(Vec<Datum<'a>>),
    Map(Vec<(Datum<'a>, Datum<'a>)>),
}

impl<'a> Datum<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self, ValueError> {
        let mut counts = Vec::new();
        if bytes.len() > MAX_UNCOUNTED_BYTES {
            Decoder::new(bytes, Vec::new()).count(0, &mut counts)?;
        }

        let mut decoder = Decoder::new(bytes, counts);
        let datum = decoder.value(0)?;
        if decoder.rest.is_empty() { Ok(datum) } else { Err(malformed("more follows its end")) }
    }

    /// The value of an option. A value from before its field became optional has no tag.
    pub(super) fn optional(&self) -> Option<&Self> {
        match self {
            Self::None => None,
            Self::Some(inner) => Some(inner),
            plain => Some(plain),
        }
    }

    pub(super) fn items(&self) -> Option<Cow<'_, [Self]>> {
        match self {
            Self::Seq(items) => Some(Cow::Borrowed(items)),
            Self::Packed(bytes) => Some(bytes.iter().map(|byte| Self::Unsigned((*byte).into())).collect()),
            _ => None,
        }
    }

    /// The value as bytes, in any of the three forms that they have.
    pub(super) fn bytes(&self) -> Option<Cow<'a, [u8]>> {
        let byte = |item: &Self| if let Self::Unsigned(number) = item { u8::try_from(*number).ok() } else { None };
        match self {
            Self::Bytes(bytes) | Self::Packed(bytes) => Some(Cow::Borrowed(bytes)),
            Self::Seq(items) => items.iter().map(byte).collect(),
            _ => None,
        }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(key, _)| matches!(key, Self::Text(key) if *key == name)).map(|(_, value)| value)
    }

    /// The name of a variant's case, and its value.
    pub(super) fn case(&self) -> Option<(&'a str, Option<&Self>)> {
        match self {
            Self::Text(name) => Some((name, None)),
            Self::Map(entries) if let [(Self::Text(name), value)] = &entries[..] => Some((name, Some(value))),
            _ => None,
        }
    }

    /// Describes the value in an error, without its contents, which may be private.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Unit => "nothing",
            Self::None | Self::Some(_) => "an option",
            Self::Bool(_) => "a bool",
            Self::Unsigned(_) | Self::Negative(_) => "an integer",
            Self::F32(_) | Self::F64(_) => "a float",
            Self::Char(_) => "a char",
            Self::Text(_) => "a string or a case",
            Self::Bytes(_) => "bytes",
            Self::Packed(_) | Self::Seq(_) => "a list",
            Self::Map(_) => "a record or a map",
        }
    }
}

struct Decoder<'a> {
    rest: &'a [u8],
    names: Vec<&'a str>,
    name_bytes: usize,
    /// The number of items in each sequence and map that has yet to begin, if they were counted.
    counts: std::vec::IntoIter<u32>,
}

impl<'a> Decoder<'a> {
    fn new(bytes: &'a [u8], counts: Vec<u32>) -> Self {
        Self { rest: bytes, names: Vec::new(), name_bytes: 0, counts: counts.into_iter() }
    }

    /// Skips a value, and appends the number of items in each of its sequences and maps. The errors are those of
    /// [`value`](Self::value): their text is replicated.
    fn count(&mut self, depth: usize, counts: &mut Vec<u32>) -> Result<(), ValueError> {
        let tag = match self.rest.first() {
            Some(&tag @ (tag::SOME | tag::SEQ | tag::MAP)) if depth <= MAX_DEPTH => tag,
            _ => return self.value(depth).map(drop),
        };
        self.take(1)?;
        if tag == tag::SOME {
            return self.count(depth + 1, counts);
        }

        let position = counts.len();
        counts.push(0);
        while self.rest.first() != Some(&tag::END) {
            self.count(depth + 1, counts)?;
            if tag == tag::MAP {
                self.count(depth + 1, counts)?;
            }
            counts[position] += 1;
        }
        self.take(1).map(drop)
    }

    fn value(&mut self, depth: usize) -> Result<Datum<'a>, ValueError> {
        if depth > MAX_DEPTH {
            return Err(ValueError::new(format!("it is nested deeper than {MAX_DEPTH}")));
        }
        Ok(match self.array::<1>()?[0] {
            tag @ (tag::SMALL.. | tag::U8..=tag::U128) => Datum::Unsigned(self.unsigned(tag)?),
            tag::I64 => signed(i64::from_le_bytes(self.array()?).into()),
            tag::I128 => signed(i128::from_le_bytes(self.array()?)),
            tag::UNIT => Datum::Unit,
            tag::NONE => Datum::None,
            tag::SOME => Datum::Some(Box::new(self.value(depth + 1)?)),
            tag::FALSE => Datum::Bool(false),
            tag::TRUE => Datum::Bool(true),
            tag::F32 => Datum::F32(f32::from_le_bytes(self.array()?)),
            tag::F64 => Datum::F64(f64::from_le_bytes(self.array()?)),
            tag::CHAR => {
                let code = u32::from_le_bytes(self.array()?);
                Datum::Char(char::from_u32(code).ok_or_else(|| malformed("it has an invalid char"))?)
            }
            tag::STR => Datum::Text(self.text()?),
            tag::BYTES => Datum::Bytes(self.with_length()?),
            tag::PACKED => Datum::Packed(self.with_length()?),
            tag @ (tag::NEW_NAME | tag::NAME) => Datum::Text(self.name(tag)?),
            tag::SEQ => Datum::Seq(self.until_end(|decoder| decoder.value(depth + 1))?),
            tag::MAP => Datum::Map(self.until_end(|it| Ok((it.value(depth + 1)?, it.value(depth + 1)?)))?),
            _ => return Err(malformed("it has an unknown tag")),
        })
    }

    fn until_end<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, ValueError>) -> Result<Vec<T>, ValueError> {
        let mut items = Vec::with_capacity(self.counts.next().unwrap_or(0) as usize);
        while self.rest.first() != Some(&tag::END) {
            items.push(item(self)?);
        }
        self.take(1).map(|_| items)
    }

    fn name(&mut self, tag: u8) -> Result<&'a str, ValueError> {
        if tag == tag::NEW_NAME {
            let name = self.text()?;
            self.names.push(name);
            return Ok(name);
        }
        let number = self.length()?;
        let name = *self.names.get(number).ok_or_else(|| malformed("it refers to an unknown name"))?;
        self.name_bytes += name.len();
        if self.name_bytes > MAX_NAME_BYTES { Err(malformed("it repeats too many names")) } else { Ok(name) }
    }

    fn unsigned(&mut self, tag: u8) -> Result<u128, ValueError> {
        match tag {
            tag::SMALL.. => Ok((tag - tag::SMALL).into()),
            tag::U8..=tag::U128 => {
                let bytes = self.take(1 << (tag - tag::U8))?;
                Ok(bytes.iter().rev().fold(0, |number, byte| number << 8 | u128::from(*byte)))
            }
            _ => Err(malformed("it has an invalid length")),
        }
    }

    fn length(&mut self) -> Result<usize, ValueError> {
        let [tag] = self.array()?;
        Ok(self.unsigned(tag)?.try_into().unwrap_or(usize::MAX))
    }

    fn with_length(&mut self) -> Result<&'a [u8], ValueError> {
        let length = self.length()?;
        self.take(length)
    }

    fn text(&mut self) -> Result<&'a str, ValueError> {
        str::from_utf8(self.with_length()?).map_err(|_| malformed("it has a string that is not UTF-8"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ValueError> {
        Ok(self.take(N)?.try_into().expect("it has this length"))
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], ValueError> {
        self.rest.split_off(..count).ok_or_else(|| malformed("it ends early"))
    }
}

pub(super) fn signed(number: i128) -> Datum<'static> {
    u128::try_from(number).map_or(Datum::Negative(number), Datum::Unsigned)
}

fn malformed(reason: &str) -> ValueError {
    ValueError::new(format!("it is not in the encoding of rows: {reason}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_exact(datum: &Datum<'_>) -> bool {
        match datum {
            Datum::Some(inner) => is_exact(inner),
            Datum::Seq(items) => items.len() == items.capacity() && items.iter().all(is_exact),
            Datum::Map(entries) => {
                entries.len() == entries.capacity()
                    && entries.iter().all(|(key, value)| is_exact(key) && is_exact(value))
            }
            _ => true,
        }
    }

    proptest! {
        #[test]
        fn counting_changes_only_the_capacities(
            bytes in prop::collection::vec(prop_oneof![0..4_u8, 0..1_u8, 18..22_u8, 0x80..0x82_u8], 0..40),
            depth in prop_oneof![Just(0), Just(MAX_DEPTH - 1)],
        ) {
            for bytes in (0..bytes.len()).map(|start| &bytes[start..]) {
                let mut counts = Vec::new();
                let counted = Decoder::new(bytes, Vec::new()).count(depth, &mut counts);
                let decoded = counted.map(|()| Decoder::new(bytes, counts).value(depth).unwrap());
                prop_assert!(decoded.iter().all(is_exact));
                prop_assert_eq!(decoded, Decoder::new(bytes, Vec::new()).value(depth));
            }
        }
    }
}

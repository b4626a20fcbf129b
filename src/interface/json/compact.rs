//! Parsed JSON in one buffer.
//!
//! A [`serde_json::Value`] takes over 100 times the size of its text if that consists of small objects. This form takes
//! at most three times, so a node uses it for whatever a caller sends. It accepts the same text, with the same errors.
//!
//! Each value is a tag and its contents. Strings, arrays and objects begin with their size, so that a reader can skip
//! them. The contents of an object are its names and values in turn.

use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value as Json, json};

use crate::codec;
use crate::interface::ValueError;
use crate::interface::encoding::{Decoder, put_varint};

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const UNSIGNED: u8 = 3;
const NEGATIVE: u8 = 4;
const FLOAT: u8 = 5;
const STRING: u8 = 6;
const ARRAY: u8 = 7;
const OBJECT: u8 = 8;

/// A JSON value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CompactJson(Vec<u8>);

/// A value within a [`CompactJson`].
#[derive(Clone)]
pub(crate) enum JsonRef<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(&'a str),
    Array(Elements<'a>),
    Object(Members<'a>),
}

/// The elements of an array.
#[derive(Clone)]
pub(crate) struct Elements<'a>(&'a [u8]);

/// The members of an object, in the order of the text. If a name is repeated, its last value counts.
#[derive(Clone)]
pub(crate) struct Members<'a>(Elements<'a>);

impl CompactJson {
    /// Fails for a value of over 4 GiB.
    pub(crate) fn of(json: &Json) -> Result<Self, ValueError> {
        let bytes = codec::try_build(|buffer| Appender(buffer).tree(json));
        bytes.map(Self).map_err(|error| ValueError::new(error.to_string()))
    }

    #[cfg(feature = "server")]
    pub(crate) fn empty_array() -> Self {
        Self(vec![ARRAY, 0, 0, 0, 0])
    }

    pub(crate) fn root(&self) -> JsonRef<'_> {
        Elements(&self.0).next().expect("it has one value")
    }
}

impl<'a> Elements<'a> {
    /// The element, if there is exactly one.
    pub(crate) fn only(mut self) -> Option<JsonRef<'a>> {
        let first = self.next()?;
        self.0.is_empty().then_some(first)
    }

    fn fixed<const N: usize>(&mut self) -> [u8; N] {
        let (taken, rest) = self.0.split_first_chunk().expect("values are whole");
        self.0 = rest;
        *taken
    }

    fn sized(&mut self) -> &'a [u8] {
        let size_bytes = u32::from_le_bytes(self.fixed()) as usize;
        self.0.split_off(..size_bytes).expect("values are whole")
    }

    fn varint(&mut self) -> u64 {
        let mut decoder = Decoder::new(self.0);
        let value = decoder.varint().expect("values are whole");
        self.0 = decoder.rest();
        value
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = JsonRef<'a>;

    fn next(&mut self) -> Option<JsonRef<'a>> {
        Some(match *self.0.split_off_first()? {
            NULL => JsonRef::Null,
            FALSE => JsonRef::Bool(false),
            TRUE => JsonRef::Bool(true),
            UNSIGNED => JsonRef::Number(self.varint().into()),
            NEGATIVE => JsonRef::Number((!self.varint()).cast_signed().into()),
            FLOAT => Number::from_f64(f64::from_le_bytes(self.fixed())).map_or(JsonRef::Null, JsonRef::Number),
            STRING => JsonRef::String(str::from_utf8(self.sized()).expect("it was copied from a string")),
            ARRAY => JsonRef::Array(Elements(self.sized())),
            OBJECT => JsonRef::Object(Members(Elements(self.sized()))),
            tag => unreachable!("no value has the tag {tag}"),
        })
    }
}

impl<'a> Members<'a> {
    /// The member, if there is exactly one name.
    pub(super) fn only(mut self) -> Option<(&'a str, JsonRef<'a>)> {
        let first = self.next()?;
        self.try_fold(first, |(name, _), (other, value)| (other == name).then_some((name, value)))
    }

    /// The value with this name.
    #[cfg(feature = "server")]
    pub(crate) fn get(self, name: &str) -> Option<JsonRef<'a>> {
        self.filter(|(found, _)| *found == name).last().map(|(_, value)| value)
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = (&'a str, JsonRef<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let JsonRef::String(name) = self.0.next()? else { unreachable!("names in JSON are strings") };
        Some((name, self.0.next()?))
    }
}

impl<'de> Deserialize<'de> for CompactJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        codec::try_build(|buffer| Appender(buffer).deserialize(deserializer)).map(Self)
    }
}

/// Appends one value to a buffer.
struct Appender<'a>(&'a mut Vec<u8>);

impl Appender<'_> {
    /// The tree's own deserializer can present numbers as objects, if an application enables `arbitrary_precision`.
    fn tree(mut self, json: &Json) -> serde_json::Result<()> {
        match json {
            Json::Null => self.visit_unit(),
            Json::Bool(value) => self.visit_bool(*value),
            Json::Number(number) if let Some(value) = number.as_u64() => self.visit_u64(value),
            Json::Number(number) if let Some(value) = number.as_i64() => self.visit_i64(value),
            Json::Number(number) if let Some(value) = number.as_f64() => self.visit_f64(value),
            Json::Number(_) => Err(Error::custom("a number is out of range")),
            Json::String(text) => self.visit_str(text),
            Json::Array(elements) => {
                let start = self.begin(ARRAY);
                elements.iter().try_for_each(|element| Appender(self.0).tree(element))?;
                self.end(start)
            }
            Json::Object(members) => {
                let start = self.begin(OBJECT);
                for (name, value) in members {
                    Appender(self.0).visit_str::<serde_json::Error>(name)?;
                    Appender(self.0).tree(value)?;
                }
                self.end(start)
            }
        }
    }

    /// Begins a value that has a size. Returns where its contents start.
    fn begin(&mut self, tag: u8) -> usize {
        self.0.extend_from_slice(&[tag, 0, 0, 0, 0]);
        self.0.len()
    }

    fn end<E: Error>(self, start: usize) -> Result<(), E> {
        let size_bytes = u32::try_from(self.0.len() - start).map_err(|_| E::custom("the value exceeds 4 GiB"))?;
        self.0[start - size_of::<u32>()..start].copy_from_slice(&size_bytes.to_le_bytes());
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Appender<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Appender<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any valid JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.0.push(NULL);
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.0.push(if value { TRUE } else { FALSE });
        Ok(())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.0.push(UNSIGNED);
        put_varint(value, self.0);
        Ok(())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.0.push(NEGATIVE);
        put_varint(!value.cast_unsigned(), self.0);
        Ok(())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.0.push(FLOAT);
        self.0.extend_from_slice(&value.to_le_bytes());
        Ok(())
    }

    fn visit_str<E: Error>(mut self, text: &str) -> Result<(), E> {
        let start = self.begin(STRING);
        self.0.extend_from_slice(text.as_bytes());
        self.end(start)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        let start = self.begin(ARRAY);
        while elements.next_element_seed(Appender(self.0))?.is_some() {}
        self.end(start)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        let before = self.0.len();
        let start = self.begin(OBJECT);
        while members.next_key_seed(Appender(self.0))?.is_some() {
            members.next_value_seed(Appender(self.0))?;
        }

        let Some(number) = disguised_number(Elements(&self.0[start..])) else { return self.end(start) };
        self.0.truncate(before);
        self.tree(&number.into()).map_err(Error::custom)
    }
}

/// The number that serde_json presents as this object, if an application has enabled `arbitrary_precision`.
fn disguised_number(contents: Elements<'_>) -> Option<Number> {
    let (name @ "$serde_json::private::Number", JsonRef::String(digits)) = Members(contents).next()? else {
        return None;
    };
    // Without that feature, this fails.
    serde_json::from_value(json!({ name: digits })).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_at_most_three_times_its_text() {
        for element in ["0", "-1", "-0", "1e1", r#""""#, "[[[]]]", "{}", r#"{"":{"":0}}"#] {
            let text = format!("[{}]", [element; 100].join(","));
            let CompactJson(bytes) = serde_json::from_str(&text).unwrap();
            assert!(bytes.len() <= 3 * text.len() + 2, "{element}");
        }
    }

    #[test]
    fn invalid_text_has_the_errors_of_a_tree() {
        for text in ["", "[1,", "[1]x", "{1:2}", r#"{"a"}"#, r#"["\ud83d"]"#, "[1e999]", &"[".repeat(999)] {
            let expected = serde_json::from_str::<Json>(text).unwrap_err();
            assert_eq!(serde_json::from_str::<CompactJson>(text).unwrap_err().to_string(), expected.to_string());
        }
    }
}

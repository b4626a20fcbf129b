//! Reads values in the self-describing encoding.

use serde::Deserialize;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

use super::encoder::USUAL_NAMES;
use super::error::Error;
use super::format::tag;

/// Reads a value.
pub(super) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let mut decoder = Decoder::new(bytes);
    let value = T::deserialize(&mut decoder)?;
    match decoder.rest.len() {
        0 => Ok(value),
        left => Err(Error(format!("{left} bytes follow the value"))),
    }
}

struct Decoder<'de> {
    rest: &'de [u8],
    names: Vec<&'de str>,
}

impl<'de> Decoder<'de> {
    fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, names: Vec::new() }
    }

    #[inline]
    fn peek(&self) -> Result<u8, Error> {
        self.rest.first().copied().ok_or_else(ends_early)
    }

    #[inline]
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or_else(ends_early)?;
        self.rest = rest;
        Ok(*taken)
    }

    #[inline]
    fn take_tag(&mut self) -> Result<u8, Error> {
        self.take().map(|[tag]| tag)
    }

    #[inline]
    fn take_end(&mut self) -> Result<(), Error> {
        match self.take_tag()? {
            tag::END => Ok(()),
            _ => Err(too_many_items()),
        }
    }

    /// Reads a length, or the number of a name. Nearly all of them take one byte.
    #[inline]
    fn take_size(&mut self) -> Result<usize, Error> {
        let [small @ tag::SMALL..=u8::MAX, rest @ ..] = self.rest else { return usize::deserialize(self) };
        self.rest = rest;
        Ok(usize::from(small - tag::SMALL))
    }

    #[inline]
    fn take_with_length(&mut self) -> Result<&'de [u8], Error> {
        let length = self.take_size()?;
        let (taken, rest) = self.rest.split_at_checked(length).ok_or_else(ends_early)?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    fn take_text(&mut self) -> Result<&'de str, Error> {
        std::str::from_utf8(self.take_with_length()?).map_err(Error::custom)
    }

    #[inline]
    fn take_new_name(&mut self) -> Result<&'de str, Error> {
        let name = self.take_text()?;
        if self.names.is_empty() {
            self.names = Vec::with_capacity(USUAL_NAMES);
        }
        self.names.push(name);
        Ok(name)
    }

    fn take_known_name(&mut self) -> Result<&'de str, Error> {
        let number = self.take_size()?;
        self.names.get(number).copied().ok_or_else(|| Error(format!("there is no name {number}")))
    }
}

fn too_many_items() -> Error {
    Error("a list has more items than its type".to_owned())
}

#[cold]
fn ends_early() -> Error {
    Error("it ends early".to_owned())
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.take_tag()? {
            small @ tag::SMALL.. => visitor.visit_u64((small - tag::SMALL).into()),
            tag::UNIT => visitor.visit_unit(),
            tag::NONE => visitor.visit_none(),
            tag::SOME => visitor.visit_some(self),
            tag::FALSE => visitor.visit_bool(false),
            tag::TRUE => visitor.visit_bool(true),
            tag::U8 => visitor.visit_u64(u8::from_le_bytes(self.take()?).into()),
            tag::U16 => visitor.visit_u64(u16::from_le_bytes(self.take()?).into()),
            tag::U32 => visitor.visit_u64(u32::from_le_bytes(self.take()?).into()),
            tag::U64 => visitor.visit_u64(u64::from_le_bytes(self.take()?)),
            tag::U128 => visitor.visit_u128(u128::from_le_bytes(self.take()?)),
            tag::I64 => visitor.visit_i64(i64::from_le_bytes(self.take()?)),
            tag::I128 => visitor.visit_i128(i128::from_le_bytes(self.take()?)),
            tag::F32 => visitor.visit_f32(f32::from_le_bytes(self.take()?)),
            tag::F64 => visitor.visit_f64(f64::from_le_bytes(self.take()?)),
            tag::CHAR => {
                let code = u32::from_le_bytes(self.take()?);
                visitor.visit_char(char::from_u32(code).ok_or_else(|| Error(format!("{code} is no character")))?)
            }
            tag::STR => visitor.visit_borrowed_str(self.take_text()?),
            tag::BYTES => visitor.visit_borrowed_bytes(self.take_with_length()?),
            tag::NEW_NAME => visitor.visit_borrowed_str(self.take_new_name()?),
            tag::NAME => visitor.visit_borrowed_str(self.take_known_name()?),
            tag::SEQ => {
                let value = visitor.visit_seq(Items(&mut *self))?;
                self.take_end()?;
                Ok(value)
            }
            tag::PACKED => {
                let mut items = PackedItems(self.take_with_length()?);
                let value = visitor.visit_seq(&mut items)?;
                if items.0.is_empty() { Ok(value) } else { Err(too_many_items()) }
            }
            tag::MAP => {
                let value = visitor.visit_map(Items(&mut *self))?;
                self.take_end()?;
                Ok(value)
            }
            tag => Err(Error(format!("there is no tag {tag}"))),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek()? {
            tag::NONE | tag::SOME => self.deserialize_any(visitor),
            // The value was not optional when it was written.
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.peek()? == tag::MAP {
            self.take_tag()?;
            let value = visitor.visit_enum(Variant(&mut *self))?;
            self.take_end()?;
            Ok(value)
        } else {
            let name = <&str>::deserialize(&mut *self)?;
            visitor.visit_enum(BorrowedStrDeserializer::new(name))
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

/// The items of a sequence or a map, up to its end.
struct Items<'a, 'de>(&'a mut Decoder<'de>);

impl<'de> Items<'_, 'de> {
    fn next<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.0.peek()? == tag::END { Ok(None) } else { seed.deserialize(&mut *self.0).map(Some) }
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next(seed)
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.0)
    }
}

/// The remaining items of a packed sequence.
struct PackedItems<'de>(&'de [u8]);

impl<'de> SeqAccess<'de> for PackedItems<'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some((byte, rest)) = self.0.split_first() else { return Ok(None) };
        self.0 = rest;
        seed.deserialize(PackedItem(*byte)).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// An item of a packed sequence. It decodes a number like [`Decoder`] does, but uses a fraction of the fuel.
struct PackedItem(u8);

impl<'de> Deserializer<'de> for PackedItem {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(self.0.into())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

/// A variant with data.
struct Variant<'a, 'de>(&'a mut Decoder<'de>);

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.0)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Deserialize::deserialize(self.0)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _length: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_any(visitor)
    }
}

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
pub(super) fn read<'de, T: DeserializeOwned>(input: impl Input<'de>) -> Result<T, Error> {
    let mut decoder = Decoder { input, names: Vec::new() };
    let value = T::deserialize(&mut decoder)?;
    match decoder.input.left_bytes() {
        0 => Ok(value),
        left => Err(Error(format!("{left} bytes follow the value"))),
    }
}

/// The bytes that have not been decoded yet. A method returns `None` if too few are left.
pub(super) trait Input<'de> {
    fn left_bytes(&self) -> usize;

    fn peek(&mut self) -> Option<u8>;

    fn take_array<const N: usize>(&mut self) -> Option<[u8; N]>;

    fn take_borrowed(&mut self, length: usize) -> Option<&'de [u8]>;

    /// Takes bytes for the visitor `V` to keep. Also returns `None`, and takes nothing, if `V` should borrow them.
    fn take_owned<V>(&mut self, length: usize) -> Option<Vec<u8>>;
}

impl<'de> Input<'de> for &'de [u8] {
    #[inline]
    fn left_bytes(&self) -> usize {
        self.len()
    }

    #[inline]
    fn peek(&mut self) -> Option<u8> {
        self.first().copied()
    }

    #[inline]
    fn take_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.split_first_chunk()?;
        *self = rest;
        Some(*taken)
    }

    #[inline]
    fn take_borrowed(&mut self, length: usize) -> Option<&'de [u8]> {
        let (taken, rest) = self.split_at_checked(length)?;
        *self = rest;
        Some(taken)
    }

    #[inline]
    fn take_owned<V>(&mut self, _length: usize) -> Option<Vec<u8>> {
        None
    }
}

struct Decoder<'de, I> {
    input: I,
    names: Vec<&'de str>,
}

impl<'de, I: Input<'de>> Decoder<'de, I> {
    #[inline]
    fn peek(&mut self) -> Result<u8, Error> {
        self.input.peek().ok_or_else(ends_early)
    }

    #[inline]
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.input.take_array().ok_or_else(ends_early)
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
        let Some(small @ tag::SMALL..) = self.input.peek() else { return usize::deserialize(self) };
        self.input.take_array::<1>();
        Ok(usize::from(small - tag::SMALL))
    }

    #[inline]
    fn take_bytes(&mut self, length: usize) -> Result<&'de [u8], Error> {
        self.input.take_borrowed(length).ok_or_else(ends_early)
    }

    #[inline]
    fn take_text(&mut self, length: usize) -> Result<&'de str, Error> {
        std::str::from_utf8(self.take_bytes(length)?).map_err(Error::custom)
    }

    #[inline]
    fn visit_bytes<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let length = self.take_size()?;
        match self.input.take_owned::<V>(length) {
            Some(bytes) => visitor.visit_byte_buf(bytes),
            None => visitor.visit_borrowed_bytes(self.take_bytes(length)?),
        }
    }

    #[inline]
    fn visit_text<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let length = self.take_size()?;
        match self.input.take_owned::<V>(length) {
            Some(bytes) => visitor.visit_string(String::from_utf8(bytes).map_err(Error::custom)?),
            None => visitor.visit_borrowed_str(self.take_text(length)?),
        }
    }

    #[inline]
    fn take_new_name(&mut self) -> Result<&'de str, Error> {
        let length = self.take_size()?;
        let name = self.take_text(length)?;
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

impl<'de, I: Input<'de>> Deserializer<'de> for &mut Decoder<'de, I> {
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
            tag::STR => self.visit_text(visitor),
            tag::BYTES => self.visit_bytes(visitor),
            tag::NEW_NAME => visitor.visit_borrowed_str(self.take_new_name()?),
            tag::NAME => visitor.visit_borrowed_str(self.take_known_name()?),
            tag::SEQ => {
                let value = visitor.visit_seq(Items(&mut *self))?;
                self.take_end()?;
                Ok(value)
            }
            tag::PACKED => {
                let length = self.take_size()?;
                let mut items = PackedItems(self.take_bytes(length)?);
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
struct Items<'a, 'de, I>(&'a mut Decoder<'de, I>);

impl<'de, I: Input<'de>> Items<'_, 'de, I> {
    fn next<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.0.peek()? == tag::END { Ok(None) } else { seed.deserialize(&mut *self.0).map(Some) }
    }
}

impl<'de, I: Input<'de>> SeqAccess<'de> for Items<'_, 'de, I> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next(seed)
    }
}

impl<'de, I: Input<'de>> MapAccess<'de> for Items<'_, 'de, I> {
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
struct Variant<'a, 'de, I>(&'a mut Decoder<'de, I>);

impl<'de, I: Input<'de>> EnumAccess<'de> for Variant<'_, 'de, I> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.0)?, self))
    }
}

impl<'de, I: Input<'de>> VariantAccess<'de> for Variant<'_, 'de, I> {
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

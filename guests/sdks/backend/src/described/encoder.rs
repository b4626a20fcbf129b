//! Writes values in the self-describing encoding.

use serde::Serialize;
use serde::ser::{
    SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple, SerializeTupleStruct,
    SerializeTupleVariant, Serializer,
};

use super::error::Error;
use super::format::{pack, tag, write_negative, write_tagged, write_u64, write_u128, write_with_length};

/// Room for the names of most values. Growing a list takes more fuel than a name does.
pub(super) const USUAL_NAMES: usize = 16;

/// Where an [`Encoder`] writes.
pub(super) trait Output {
    fn push(&mut self, byte: u8);

    /// Returns the buffer to which one number can be appended.
    fn for_number(&mut self) -> &mut Vec<u8>;

    fn write_with_length(&mut self, tag: u8, bytes: &[u8]);

    /// Returns all that was written, if it is in one buffer. Only then can sequences be packed.
    fn contiguous(&mut self) -> Option<&mut Vec<u8>>;
}

impl Output for Vec<u8> {
    #[inline]
    fn push(&mut self, byte: u8) {
        Vec::push(self, byte);
    }

    #[inline]
    fn for_number(&mut self) -> &mut Vec<u8> {
        self
    }

    #[inline]
    fn write_with_length(&mut self, tag: u8, bytes: &[u8]) {
        write_with_length(self, tag, bytes);
    }

    #[inline]
    fn contiguous(&mut self) -> Option<&mut Vec<u8>> {
        Some(self)
    }
}

#[derive(Default)]
pub(super) struct Encoder<O> {
    pub(super) bytes: O,
    /// Whether to write [`tag::PACKED`] where that is shorter. Services do, because rows have a size limit. Backends do
    /// not, because clients with an older SDK might read their messages.
    pub(super) packs_bytes: bool,
    /// The names written so far, with their numbers. They are sorted by length first, which is cheap to compare. The types
    /// bound their count, and for so few a map takes more fuel.
    names: Vec<(&'static str, u32)>,
}

impl<O: Output> Encoder<O> {
    fn name(&mut self, name: &'static str) {
        match self.names.binary_search_by_key(&(name.len(), name), |(known, _)| (known.len(), known)) {
            Ok(at) => {
                self.bytes.push(tag::NAME);
                write_u64(self.bytes.for_number(), self.names[at].1.into());
            }
            Err(at) => {
                if self.names.is_empty() {
                    self.names = Vec::with_capacity(USUAL_NAMES);
                }
                self.names.insert(at, (name, self.names.len() as u32));
                self.bytes.write_with_length(tag::NEW_NAME, name.as_bytes());
            }
        }
    }

    /// Begins a variant with data: a map with one entry.
    fn variant(&mut self, name: &'static str) {
        self.bytes.push(tag::MAP);
        self.name(name);
    }

    fn begin(&mut self, tag: u8) -> Compound<'_, O> {
        let start = self.bytes.contiguous().map_or(0, |bytes| bytes.len());
        self.bytes.push(tag);
        Compound { encoder: self, start }
    }
}

impl<'a, O: Output> Serializer for &'a mut Encoder<O> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'a, O>;
    type SerializeTuple = Compound<'a, O>;
    type SerializeTupleStruct = Compound<'a, O>;
    type SerializeTupleVariant = Compound<'a, O>;
    type SerializeMap = Compound<'a, O>;
    type SerializeStruct = Compound<'a, O>;
    type SerializeStructVariant = Compound<'a, O>;

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.bytes.push(if value { tag::TRUE } else { tag::FALSE });
        Ok(())
    }

    fn serialize_i8(self, value: i8) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i16(self, value: i16) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i32(self, value: i32) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i64(self, value: i64) -> Result<(), Error> {
        match u64::try_from(value) {
            Ok(value) => write_u64(self.bytes.for_number(), value),
            Err(_) => write_negative(self.bytes.for_number(), value.into()),
        }
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        match u128::try_from(value) {
            Ok(value) => write_u128(self.bytes.for_number(), value),
            Err(_) => write_negative(self.bytes.for_number(), value),
        }
        Ok(())
    }

    // Equivalent to `write_u64`, but small enough to be inlined into the loop over a `Vec<u8>`.
    #[inline]
    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        if value >= tag::SMALL {
            self.bytes.push(tag::U8);
        }
        self.bytes.push(tag::SMALL | value);
        Ok(())
    }

    fn serialize_u16(self, value: u16) -> Result<(), Error> {
        self.serialize_u64(value.into())
    }

    fn serialize_u32(self, value: u32) -> Result<(), Error> {
        self.serialize_u64(value.into())
    }

    fn serialize_u64(self, value: u64) -> Result<(), Error> {
        write_u64(self.bytes.for_number(), value);
        Ok(())
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        write_u128(self.bytes.for_number(), value);
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        write_tagged(self.bytes.for_number(), tag::F32, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        write_tagged(self.bytes.for_number(), tag::F64, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        write_tagged(self.bytes.for_number(), tag::CHAR, &u32::from(value).to_le_bytes());
        Ok(())
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        self.bytes.write_with_length(tag::STR, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.bytes.write_with_length(tag::BYTES, value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.bytes.push(tag::NONE);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.bytes.push(tag::SOME);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.bytes.push(tag::UNIT);
        Ok(())
    }

    fn serialize_unit_struct(self, _name: &'static str) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _name: &'static str, _index: u32, variant: &'static str) -> Result<(), Error> {
        self.name(variant);
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _name: &'static str, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(variant);
        value.serialize(&mut *self)?;
        self.bytes.push(tag::END);
        Ok(())
    }

    fn serialize_seq(self, _length: Option<usize>) -> Result<Compound<'a, O>, Error> {
        Ok(self.begin(tag::SEQ))
    }

    fn serialize_tuple(self, length: usize) -> Result<Compound<'a, O>, Error> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_struct(self, _name: &'static str, length: usize) -> Result<Compound<'a, O>, Error> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Compound<'a, O>, Error> {
        self.variant(variant);
        self.serialize_seq(Some(length))
    }

    fn serialize_map(self, _length: Option<usize>) -> Result<Compound<'a, O>, Error> {
        Ok(self.begin(tag::MAP))
    }

    fn serialize_struct(self, _name: &'static str, length: usize) -> Result<Compound<'a, O>, Error> {
        self.serialize_map(Some(length))
    }

    fn serialize_struct_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Compound<'a, O>, Error> {
        self.variant(variant);
        self.serialize_map(Some(length))
    }
}

/// A sequence or a map that is being written.
pub(super) struct Compound<'a, O> {
    encoder: &'a mut Encoder<O>,
    /// The position of its tag, if the output is contiguous.
    start: usize,
}

impl<O: Output> Compound<'_, O> {
    fn field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.encoder.name(name);
        value.serialize(&mut *self.encoder)
    }

    fn finish(self) -> Result<(), Error> {
        self.encoder.bytes.push(tag::END);
        Ok(())
    }

    fn finish_sequence(self) -> Result<(), Error> {
        self.encoder.bytes.push(tag::END);
        // serde presents a `Vec<u8>` as a sequence of numbers.
        match self.encoder.bytes.contiguous() {
            Some(bytes) if self.encoder.packs_bytes => pack(bytes, self.start),
            _ => {}
        }
        Ok(())
    }

    /// Ends the data of a variant and the map around it.
    fn finish_variant(self) -> Result<(), Error> {
        self.encoder.bytes.push(tag::END);
        self.finish()
    }
}

impl<O: Output> SerializeSeq for Compound<'_, O> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_sequence()
    }
}

impl<O: Output> SerializeTuple for Compound<'_, O> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_sequence()
    }
}

impl<O: Output> SerializeTupleStruct for Compound<'_, O> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl<O: Output> SerializeTupleVariant for Compound<'_, O> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_variant()
    }
}

impl<O: Output> SerializeMap for Compound<'_, O> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        key.serialize(&mut *self.encoder)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl<O: Output> SerializeStruct for Compound<'_, O> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.field(name, value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl<O: Output> SerializeStructVariant for Compound<'_, O> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.field(name, value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_variant()
    }
}

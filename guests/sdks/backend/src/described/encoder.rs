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

#[derive(Default)]
pub(super) struct Encoder {
    pub(super) bytes: Vec<u8>,
    /// Whether to write [`tag::PACKED`] where that is shorter. Services do, because rows have a size limit. Backends do
    /// not, because clients with an older SDK might read their messages.
    pub(super) packs_bytes: bool,
    /// The names written so far, with their numbers. They are sorted by length first, which is cheap to compare. The types
    /// bound their count, and for so few a map takes more fuel.
    names: Vec<(&'static str, u32)>,
}

impl Encoder {
    fn name(&mut self, name: &'static str) {
        match self.names.binary_search_by_key(&(name.len(), name), |(known, _)| (known.len(), known)) {
            Ok(at) => {
                self.bytes.push(tag::NAME);
                write_u64(&mut self.bytes, self.names[at].1.into());
            }
            Err(at) => {
                if self.names.is_empty() {
                    self.names = Vec::with_capacity(USUAL_NAMES);
                }
                self.names.insert(at, (name, self.names.len() as u32));
                write_with_length(&mut self.bytes, tag::NEW_NAME, name.as_bytes());
            }
        }
    }

    /// Begins a variant with data: a map with one entry.
    fn variant(&mut self, name: &'static str) {
        self.bytes.push(tag::MAP);
        self.name(name);
    }

    fn begin(&mut self, tag: u8) -> Compound<'_> {
        let start = self.bytes.len();
        self.bytes.push(tag);
        Compound { encoder: self, start }
    }
}

impl<'a> Serializer for &'a mut Encoder {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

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
            Ok(value) => write_u64(&mut self.bytes, value),
            Err(_) => write_negative(&mut self.bytes, value.into()),
        }
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        match u128::try_from(value) {
            Ok(value) => write_u128(&mut self.bytes, value),
            Err(_) => write_negative(&mut self.bytes, value),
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
        write_u64(&mut self.bytes, value);
        Ok(())
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        write_u128(&mut self.bytes, value);
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        write_tagged(&mut self.bytes, tag::F32, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        write_tagged(&mut self.bytes, tag::F64, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        write_tagged(&mut self.bytes, tag::CHAR, &u32::from(value).to_le_bytes());
        Ok(())
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        write_with_length(&mut self.bytes, tag::STR, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        write_with_length(&mut self.bytes, tag::BYTES, value);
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

    fn serialize_seq(self, _length: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(self.begin(tag::SEQ))
    }

    fn serialize_tuple(self, length: usize) -> Result<Compound<'a>, Error> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_struct(self, _name: &'static str, length: usize) -> Result<Compound<'a>, Error> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Compound<'a>, Error> {
        self.variant(variant);
        self.serialize_seq(Some(length))
    }

    fn serialize_map(self, _length: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(self.begin(tag::MAP))
    }

    fn serialize_struct(self, _name: &'static str, length: usize) -> Result<Compound<'a>, Error> {
        self.serialize_map(Some(length))
    }

    fn serialize_struct_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Compound<'a>, Error> {
        self.variant(variant);
        self.serialize_map(Some(length))
    }
}

/// A sequence or a map that is being written.
pub(super) struct Compound<'a> {
    encoder: &'a mut Encoder,
    /// The position of its tag.
    start: usize,
}

impl Compound<'_> {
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
        if self.encoder.packs_bytes {
            pack(&mut self.encoder.bytes, self.start);
        }
        Ok(())
    }

    /// Ends the data of a variant and the map around it.
    fn finish_variant(self) -> Result<(), Error> {
        self.encoder.bytes.extend([tag::END, tag::END]);
        Ok(())
    }
}

impl SerializeSeq for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_sequence()
    }
}

impl SerializeTuple for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_sequence()
    }
}

impl SerializeTupleStruct for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl SerializeTupleVariant for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.encoder)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_variant()
    }
}

impl SerializeMap for Compound<'_> {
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

impl SerializeStruct for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.field(name, value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl SerializeStructVariant for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.field(name, value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish_variant()
    }
}

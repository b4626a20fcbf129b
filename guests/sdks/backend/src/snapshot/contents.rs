//! What a state holds, apart from the order of its maps and hash sets. The test cluster compares states by this, since
//! two equal hash tables have different snapshots.

use std::any::type_name;
use std::fmt::Error;

use serde::ser::{self, Serialize, Serializer};

/// Encodes a value, for comparisons only.
pub(super) fn of<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    value.serialize(Parts::default())
}

/// The encoded parts of one value.
#[derive(Default)]
struct Parts {
    parts: Vec<Vec<u8>>,
    is_unordered: bool,
}

impl Parts {
    fn with(mut self, part: impl AsRef<[u8]>) -> Self {
        self.parts.push(part.as_ref().to_vec());
        self
    }

    fn finish(mut self) -> Result<Vec<u8>, Error> {
        if self.is_unordered {
            self.parts.sort_unstable();
        }
        let mut bytes = self.parts.len().to_le_bytes().to_vec();
        for part in self.parts {
            bytes.extend(part.len().to_le_bytes());
            bytes.extend(part);
        }
        Ok(bytes)
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Result<Vec<u8>, Error> {
            self.with(stringify!($type)).with(format!("{value:?}")).finish()
        }
    )*};
}

impl Serializer for Parts {
    type Ok = Vec<u8>;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128);
    scalars!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128);
    scalars!(serialize_bool: bool, serialize_f32: f32, serialize_f64: f64, serialize_char: char);
    scalars!(serialize_str: &str, serialize_bytes: &[u8], serialize_unit_struct: &'static str);

    fn serialize_none(self) -> Result<Vec<u8>, Error> {
        self.with("None").finish()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Vec<u8>, Error> {
        self.with("Some").with(of(value)?).finish()
    }

    fn serialize_unit(self) -> Result<Vec<u8>, Error> {
        self.with("()").finish()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<Vec<u8>, Error> {
        self.with(variant).finish()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<Vec<u8>, Error> {
        of(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result<Vec<u8>, Error> {
        self.with(variant).with(of(value)?).finish()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(mut self, items: I) -> Result<Vec<u8>, Error> {
        // serde presents a set like a list, whose order counts. Only the name of the type tells them apart.
        self.is_unordered = type_name::<I>().split('<').next().is_some_and(|path| path.ends_with("HashSet"));
        for item in items {
            self.parts.push(of(&item)?);
        }
        self.finish()
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.with(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(Self { is_unordered: true, ..self })
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.with(variant))
    }
}

impl ser::SerializeMap for Parts {
    type Ok = Vec<u8>;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.parts.push(of(key)?);
        Ok(())
    }

    /// A value is in the part of its key, so that sorting keeps them together.
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.parts.last_mut().ok_or(Error)?.extend(of(value)?);
        Ok(())
    }

    fn end(self) -> Result<Vec<u8>, Error> {
        self.finish()
    }
}

macro_rules! compound {
    ($trait:ident, $method:ident $(, $name:ident)?) => {
        impl ser::$trait for Parts {
            type Ok = Vec<u8>;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error> {
                $(self.parts.push($name.into());)?
                self.parts.push(of(value)?);
                Ok(())
            }

            fn end(self) -> Result<Vec<u8>, Error> {
                self.finish()
            }
        }
    };
}

compound!(SerializeSeq, serialize_element);
compound!(SerializeTuple, serialize_element);
compound!(SerializeTupleStruct, serialize_field);
compound!(SerializeTupleVariant, serialize_field);
compound!(SerializeStruct, serialize_field, name);
compound!(SerializeStructVariant, serialize_field, name);

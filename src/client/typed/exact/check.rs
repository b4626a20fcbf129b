//! Finds the values that an encoding would change without an error. The backend SDK has a link to this file, so that
//! commands and replies follow the same rules.
//!
//! - JSON writes `null` for a float that is not finite, and for `Some` of a value that is itself `null`.
//! - bincode identifies fields by their position, so the fields after a skipped one get each other's bytes.
//!
//! `Some(null)` in a named field is only reported. It is the usual way to clear a field in a patch, where `None` is
//! left out and the receiver tells the two apart. Only the receiver's `Deserialize` knows whether it does.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};

/// An encoding. As a serializer, it visits a value and writes nothing.
#[derive(Clone, Copy)]
pub enum Format {
    Bincode,
    /// `warn` gets the first doubtful field that this program sends.
    Json {
        warn: fn(&str),
    },
}

impl Format {
    /// Returns why a value would arrive as another one, if it would.
    pub fn check<T: Serialize + ?Sized>(self, value: &T) -> Result<(), String> {
        self.element(value).map_err(describe)
    }

    fn element<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        match value.serialize(self)? {
            Shape::SomeNull => Err(some_is_lost()),
            Shape::Null | Shape::Other => Ok(()),
        }
    }

    fn field<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Result<(), Error> {
        match (value.serialize(self), self) {
            (Err(error), _) => return Err(in_field(name, error)),
            (Ok(Shape::SomeNull), Self::Json { warn }) => warn_once(warn, name),
            (Ok(_), _) => {}
        }
        Ok(())
    }

    #[inline]
    fn skip(self, name: &str) -> Result<(), Error> {
        if self.is_json() { Ok(()) } else { Err(field_is_skipped(name)) }
    }

    #[inline]
    fn is_json(self) -> bool {
        matches!(self, Self::Json { .. })
    }
}

/// What JSON makes of a value.
pub enum Shape {
    /// `null`, which reads back as the same value.
    Null,
    /// `null`, which reads back as `None` although it was `Some`.
    SomeNull,
    Other,
}

macro_rules! always {
    ($shape:ident: $($method:ident($($argument:ty),*))*) => {$(
        #[inline]
        fn $method(self, $(_: $argument),*) -> Result<Shape, Error> {
            Ok(Shape::$shape)
        }
    )*};
}

macro_rules! compounds {
    ($($method:ident($($argument:ty),*) -> $compound:ident)*) => {$(
        type $compound = Self;

        #[inline]
        fn $method(self, $(_: $argument),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for Format {
    type Ok = Shape;
    type Error = Error;
    type SerializeMap = Map;

    always! { Null: serialize_none() serialize_unit() serialize_unit_struct(&'static str) }
    always! { Other:
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_unit_variant(&'static str, u32, &'static str)
    }
    compounds! {
        serialize_seq(Option<usize>) -> SerializeSeq
        serialize_tuple(usize) -> SerializeTuple
        serialize_tuple_struct(&'static str, usize) -> SerializeTupleStruct
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> SerializeTupleVariant
        serialize_struct(&'static str, usize) -> SerializeStruct
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> SerializeStructVariant
    }

    #[inline]
    fn serialize_f32(self, value: f32) -> Result<Shape, Error> {
        self.serialize_f64(value.into())
    }

    #[inline]
    fn serialize_f64(self, value: f64) -> Result<Shape, Error> {
        if self.is_json() && !value.is_finite() { Err(float_is_lost(value)) } else { Ok(Shape::Other) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Error> {
        match value.serialize(self)? {
            Shape::Null if self.is_json() => Ok(Shape::SomeNull),
            Shape::SomeNull => Err(some_is_lost()),
            Shape::Null | Shape::Other => Ok(Shape::Other),
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<Shape, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<Shape, Error> {
        self.element(value)?;
        Ok(Shape::Other)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Map, Error> {
        Ok(Map { format: self, has_fields: length.is_none() })
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<Shape, Error> {
        Ok(Shape::Other)
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        self.is_json()
    }
}

macro_rules! sequences {
    ($($compound:ident::$method:ident)*) => {$(
        impl ser::$compound for Format {
            type Ok = Shape;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.element(value)
            }

            always! { Other: end() }
        }
    )*};
}

sequences! {
    SerializeSeq::serialize_element SerializeTuple::serialize_element
    SerializeTupleStruct::serialize_field SerializeTupleVariant::serialize_field
}

macro_rules! structs {
    ($($compound:ident)*) => {$(
        impl ser::$compound for Format {
            type Ok = Shape;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
                self.field(name, value)
            }

            #[inline]
            fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
                self.skip(name)
            }

            always! { Other: end() }
        }
    )*};
}

structs! { SerializeStruct SerializeStructVariant }

/// A map that is being visited.
pub struct Map {
    format: Format,
    /// serde presents a struct with `flatten` as a map of unknown length.
    has_fields: bool,
}

impl ser::SerializeMap for Map {
    type Ok = Shape;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.format.element(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.has_fields { self.format.field("(flattened)", value) } else { self.format.element(value) }
    }

    always! { Other: end() }
}

#[cold]
fn describe(error: Error) -> String {
    error.to_string()
}

#[cold]
fn in_field(name: &str, error: Error) -> Error {
    Error::custom(format_args!("in `{name}`: {error}"))
}

#[cold]
fn float_is_lost(value: f64) -> Error {
    let name = if value.is_nan() { "NaN" } else { "infinity" };
    Error::custom(format_args!("JSON has no {name}; send a finite number, or a type that has a case for it"))
}

#[cold]
fn some_is_lost() -> Error {
    Error::custom("JSON cannot tell None from Some of a null value, such as Some(None) or Some(()); use an enum")
}

#[cold]
fn field_is_skipped(name: &str) -> Error {
    Error::custom(format_args!("bincode cannot leave out the field `{name}`; remove its `skip_serializing_if`"))
}

#[cold]
fn warn_once(warn: fn(&str), name: &str) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !HAS_WARNED.swap(true, Ordering::Relaxed) {
        warn(&format!(
            "the field `{name}` is Some of a null value, such as Some(None); it arrives as None, unless the receiver \
             tells null from a missing field with `deserialize_with`"
        ));
    }
}

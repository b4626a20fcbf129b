//! Feeds a [`Value`] to a type's `Deserialize` implementation, and reports what it does on reaching a [`Probe`].
//!
//! A probe ends the deserialization, so its finding travels back as the error.

use std::any::type_name;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::marker::PhantomData;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::Type;
use super::value::Value;

/// A question about one place in a type.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Probe {
    /// What does the type expect here?
    Shape,
    /// Does it accept this value here?
    Check(Value),
    /// Which field or case has this name?
    Identify(&'static str),
}

impl From<Probe> for Value {
    fn from(probe: Probe) -> Self {
        Self::Probe(Box::new(probe))
    }
}

/// What a type expects at one place, without the types of its parts.
#[derive(Debug)]
pub(super) enum Shape {
    Leaf(Type),
    Option,
    List,
    Tuple(usize),
    Map,
    /// The names of the fields, including their aliases.
    Record(&'static [&'static str]),
    /// The names of the cases, including their aliases.
    Variant(&'static [&'static str]),
    /// The name of a field. It is the key of a struct with flattened fields, which poses as a map.
    Identifier,
    /// The place is a case without a value.
    NoValue,
}

/// Why a deserialization has ended early.
#[derive(Debug)]
pub(super) enum Finding {
    /// The answer to [`Probe::Shape`], with the name of the Rust type if it is known.
    Shape(Shape, Option<&'static str>),
    /// The answer to [`Probe::Check`].
    Accepted,
    /// The answer to [`Probe::Identify`]. A name and its aliases have the same identity.
    Identity(u64),
    MissingField(&'static str),
    /// A name is none of these cases.
    UnknownCase(&'static [&'static str]),
    Rejected,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for Finding {}

impl de::Error for Finding {
    fn custom<T: fmt::Display>(_message: T) -> Self {
        Self::Rejected
    }

    fn missing_field(name: &'static str) -> Self {
        Self::MissingField(name)
    }

    fn unknown_variant(_name: &str, cases: &'static [&'static str]) -> Self {
        Self::UnknownCase(cases)
    }
}

/// Deserializes a `T` from a value.
pub(super) fn deserialize<T: DeserializeOwned>(value: &Value) -> Result<T, Finding> {
    feed(value, |input| PhantomData.deserialize(input))
}

/// Passes a value to `read`. The probes that need the result of `read`, including its validation, are handled here.
fn feed<R>(value: &Value, read: impl FnOnce(Input<'_>) -> Result<R, Finding>) -> Result<R, Finding> {
    let Value::Probe(probe) = value else { return read(Input(value)) };
    match &**probe {
        Probe::Shape => read(Input(value)),
        Probe::Check(value) => read(Input(value)).and(Err(Finding::Accepted)),
        Probe::Identify(name) => {
            // Derived code turns a name into a private enum, of which only the discriminant is visible.
            let mut hasher = DefaultHasher::new();
            std::mem::discriminant(&read(Input(&(*name).into()))?).hash(&mut hasher);
            Err(Finding::Identity(hasher.finish()))
        }
    }
}

#[derive(Clone, Copy)]
struct Input<'a>(&'a Value);

impl Input<'_> {
    /// Ends the deserialization if this is the probe.
    fn report(self, shape: Shape, rust_type: Option<&'static str>) -> Result<Self, Finding> {
        if matches!(self.0, Value::Probe(_)) { Err(Finding::Shape(shape, rust_type)) } else { Ok(self) }
    }
}

macro_rules! shapes {
    ($($method:ident($($name:ident: $ty:ty),*) => $shape:expr;)+) => { $(
        fn $method<V: Visitor<'de>>(self, $($name: $ty,)* visitor: V) -> Result<V::Value, Finding> {
            self.report($shape, Some(type_name::<V::Value>()))?.deserialize_any(visitor)
        }
    )+ };
}

impl<'de> Deserializer<'de> for Input<'_> {
    type Error = Finding;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Finding> {
        match self.0 {
            Value::Unit => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Natural(number) => visitor.visit_u64(u64::try_from(*number).or(Err(Finding::Rejected))?),
            Value::Negative(number) => visitor.visit_i64(i64::try_from(*number).or(Err(Finding::Rejected))?),
            Value::F32(number) => visitor.visit_f32(*number),
            Value::F64(number) => visitor.visit_f64(*number),
            Value::Char(character) => visitor.visit_char(*character),
            Value::String(text) => visitor.visit_str(text),
            Value::Bytes(bytes) => visitor.visit_bytes(bytes),
            Value::None => visitor.visit_none(),
            Value::Some(value) => feed(value, |input| visitor.visit_some(input)),
            Value::List(items) => visitor.visit_seq(Items(items.iter())),
            Value::Map(entries) => visitor.visit_map(Entries(entries)),
            Value::Probe(_) => Err(Finding::Shape(Shape::Leaf(Type::Any), None)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Finding> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        cases: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Finding> {
        match self.report(Shape::Variant(cases), Some(type_name::<V::Value>()))?.0 {
            Value::Map(entries) => {
                let (name, value) = entries.first().ok_or(Finding::Rejected)?;
                visitor.visit_enum(Case { name, value })
            }
            name => visitor.visit_enum(Case { name, value: &Value::Unit }),
        }
    }

    shapes! {
        deserialize_bool() => Shape::Leaf(Type::Bool);
        deserialize_u8() => Shape::Leaf(Type::Unsigned(8));
        deserialize_u16() => Shape::Leaf(Type::Unsigned(16));
        deserialize_u32() => Shape::Leaf(Type::Unsigned(32));
        deserialize_u64() => Shape::Leaf(Type::Unsigned(64));
        deserialize_u128() => Shape::Leaf(Type::Unsigned(128));
        deserialize_i8() => Shape::Leaf(Type::Signed(8));
        deserialize_i16() => Shape::Leaf(Type::Signed(16));
        deserialize_i32() => Shape::Leaf(Type::Signed(32));
        deserialize_i64() => Shape::Leaf(Type::Signed(64));
        deserialize_i128() => Shape::Leaf(Type::Signed(128));
        deserialize_f32() => Shape::Leaf(Type::Float(32));
        deserialize_f64() => Shape::Leaf(Type::Float(64));
        deserialize_char() => Shape::Leaf(Type::Char);
        deserialize_str() => Shape::Leaf(Type::String);
        deserialize_string() => Shape::Leaf(Type::String);
        deserialize_bytes() => Shape::Leaf(Type::Bytes);
        deserialize_byte_buf() => Shape::Leaf(Type::Bytes);
        deserialize_unit() => Shape::Leaf(Type::Unit);
        deserialize_unit_struct(_name: &'static str) => Shape::Leaf(Type::Unit);
        deserialize_ignored_any() => Shape::Leaf(Type::Any);
        deserialize_identifier() => Shape::Identifier;
        deserialize_option() => Shape::Option;
        deserialize_seq() => Shape::List;
        deserialize_map() => Shape::Map;
        deserialize_tuple(length: usize) => Shape::Tuple(length);
        deserialize_tuple_struct(_name: &'static str, length: usize) => Shape::Tuple(length);
        deserialize_struct(_name: &'static str, fields: &'static [&'static str]) => Shape::Record(fields);
    }
}

struct Items<'a>(std::slice::Iter<'a, Value>);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Finding;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Finding> {
        self.0.next().map(|item| feed(item, |input| seed.deserialize(input))).transpose()
    }
}

/// The entries of a map whose values have not been read yet.
struct Entries<'a>(&'a [(Value, Value)]);

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Finding;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Finding> {
        self.0.first().map(|(key, _)| feed(key, |input| seed.deserialize(input))).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Finding> {
        let (_, value) = self.0.split_off_first().ok_or(Finding::Rejected)?;
        feed(value, |input| seed.deserialize(input))
    }
}

struct Case<'a> {
    name: &'a Value,
    value: &'a Value,
}

impl<'de, 'a> EnumAccess<'de> for Case<'a> {
    type Error = Finding;
    type Variant = Input<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Input<'a>), Finding> {
        Ok((feed(self.name, |input| seed.deserialize(input))?, Input(self.value)))
    }
}

// The visitors of tuple and struct variants produce the enum itself, so they do not report a Rust type.
impl<'de> VariantAccess<'de> for Input<'_> {
    type Error = Finding;

    fn unit_variant(self) -> Result<(), Finding> {
        self.report(Shape::NoValue, None).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Finding> {
        feed(self.0, |input| seed.deserialize(input))
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Finding> {
        feed(self.0, |input| input.report(Shape::Tuple(length), None)?.deserialize_any(visitor))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Finding> {
        feed(self.0, |input| input.report(Shape::Record(fields), None)?.deserialize_any(visitor))
    }
}

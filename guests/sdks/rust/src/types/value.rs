//! Values whose type is known only at run time.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::ser::{Error, Serialize, SerializeStruct, Serializer};

use super::Type;
use super::probe::Probe;

/// A value as the row encoding has it: a record is a map, and a case is its name or a map with one entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Unit,
    Bool(bool),
    Natural(u128),
    Negative(i128),
    F32(f32),
    F64(f64),
    Char(char),
    String(String),
    Bytes(Vec<u8>),
    None,
    Some(Box<Value>),
    List(Vec<Value>),
    Map(Vec<(Value, Value)>),
    /// The place that a trace examines. It cannot be encoded.
    Probe(Box<Probe>),
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned())
    }
}

impl Value {
    /// Returns the value of a map's key.
    pub(crate) fn get(&self, key: &Self) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(own, _)| own == key).map(|(_, value)| value)
    }

    /// Returns the name and the value of a case.
    pub(crate) fn case(&self) -> Option<(&str, Option<&Self>)> {
        match self {
            Self::String(name) => Some((name, None)),
            Self::Map(entries) => match entries.as_slice() {
                [(Self::String(name), value)] => Some((name, Some(value))),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns whether the value has exactly this type.
    pub(crate) fn fits(&self, ty: &Type) -> bool {
        match (ty, self) {
            (Type::Any, _)
            | (Type::Unit, Self::Unit)
            | (Type::Bool, Self::Bool(_))
            | (Type::Float(32), Self::F32(_))
            | (Type::Float(64), Self::F64(_))
            | (Type::Char, Self::Char(_))
            | (Type::String, Self::String(_))
            | (Type::Bytes, Self::Bytes(_))
            | (Type::Option(_), Self::None) => true,
            (Type::Unsigned(bits), Self::Natural(number)) => u128::BITS - number.leading_zeros() <= *bits,
            (Type::Signed(bits), Self::Natural(number)) => u128::BITS - number.leading_zeros() < *bits,
            (Type::Signed(bits), Self::Negative(number)) => i128::BITS - number.leading_ones() < *bits,
            (Type::Option(ty), Self::Some(value)) => value.fits(ty),
            // The field has become optional since.
            (Type::Option(ty), plain) => plain.fits(ty),
            (Type::List(ty), Self::List(items)) => items.iter().all(|item| item.fits(ty)),
            (Type::Tuple(types), Self::List(items)) => {
                types.len() == items.len() && items.iter().zip(types).all(|(item, ty)| item.fits(ty))
            }
            (Type::Map(keys, values), Self::Map(entries)) => {
                entries.iter().all(|(key, value)| key.fits(keys) && value.fits(values))
            }
            (Type::Record(fields), Self::Map(entries)) => {
                entries.iter().all(|(key, _)| fields.iter().any(|field| *key == field.name.into()))
                    && fields.iter().all(|field| match self.get(&field.name.into()) {
                        Some(value) => value.fits(&field.ty),
                        None => field.default.is_some() || matches!(field.ty, Type::Option(_)),
                    })
            }
            (Type::Variant(cases), _) => {
                self.case().is_some_and(|(name, value)| match (cases.iter().find(|(case, _)| *case == name), value) {
                    (Some((_, None)), None) => true,
                    (Some((_, Some(ty))), Some(value)) => value.fits(ty),
                    _ => false,
                })
            }
            _ => false,
        }
    }
}

/// A value with its type, which tells the names of fields and cases from strings.
pub(super) struct Typed<'a>(pub(super) &'a Value, pub(super) &'a Type);

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(value, ty) = *self;
        if let (Type::Variant(cases), Some((name, value))) = (ty, value.case())
            && let Some((name, ty)) = cases.iter().find(|(case, _)| *case == name)
        {
            return match value.zip(ty.as_ref()) {
                Some((value, ty)) => serializer.serialize_newtype_variant("", 0, name, &Typed(value, ty)),
                None => serializer.serialize_unit_variant("", 0, name),
            };
        }
        match (value, ty) {
            (Value::Unit, _) => serializer.serialize_unit(),
            (Value::Bool(value), _) => serializer.serialize_bool(*value),
            (Value::Natural(number), _) => serializer.serialize_u128(*number),
            (Value::Negative(number), _) => serializer.serialize_i128(*number),
            (Value::F32(number), _) => serializer.serialize_f32(*number),
            (Value::F64(number), _) => serializer.serialize_f64(*number),
            (Value::Char(character), _) => serializer.serialize_char(*character),
            (Value::String(text), _) => serializer.serialize_str(text),
            (Value::Bytes(bytes), _) => serializer.serialize_bytes(bytes),
            (Value::None, _) => serializer.serialize_none(),
            (Value::Some(value), Type::Option(ty)) => serializer.serialize_some(&Typed(value, ty)),
            (Value::Some(value), _) => serializer.serialize_some(&Typed(value, &Type::Any)),
            (Value::List(items), Type::Tuple(types)) => {
                serializer.collect_seq(items.iter().zip(types).map(|(item, ty)| Typed(item, ty)))
            }
            (Value::List(items), Type::List(ty)) => serializer.collect_seq(items.iter().map(|item| Typed(item, ty))),
            (Value::List(items), _) => serializer.collect_seq(items.iter().map(|item| Typed(item, &Type::Any))),
            (Value::Map(entries), Type::Record(fields)) => {
                let mut record = serializer.serialize_struct("", entries.len())?;
                for field in fields {
                    if let Some(value) = value.get(&field.name.into()) {
                        record.serialize_field(field.name, &Typed(value, &field.ty))?;
                    }
                }
                record.end()
            }
            (Value::Map(entries), _) => {
                let (keys, values) = if let Type::Map(k, v) = ty { (&**k, &**v) } else { (&Type::Any, &Type::Any) };
                serializer.collect_map(entries.iter().map(|(key, value)| (Typed(key, keys), Typed(value, values))))
            }
            (Value::Probe(_), _) => Err(S::Error::custom("a probe cannot be encoded")),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

macro_rules! visit {
    ($($method:ident($($name:ident: $ty:ty)?) => $value:expr;)+) => { $(
        fn $method<E>(self $(, $name: $ty)?) -> Result<Value, E> {
            Ok($value)
        }
    )+ };
}

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    // The encoding uses signed forms only for negative numbers.
    visit! {
        visit_unit() => Value::Unit;
        visit_none() => Value::None;
        visit_bool(value: bool) => Value::Bool(value);
        visit_u64(number: u64) => Value::Natural(number.into());
        visit_u128(number: u128) => Value::Natural(number);
        visit_i64(number: i64) => Value::Negative(number.into());
        visit_i128(number: i128) => Value::Negative(number);
        visit_f32(number: f32) => Value::F32(number);
        visit_f64(number: f64) => Value::F64(number);
        visit_char(character: char) => Value::Char(character);
        visit_str(text: &str) => text.into();
        visit_bytes(bytes: &[u8]) => Value::Bytes(bytes.to_vec());
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Box::deserialize(deserializer).map(Value::Some)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Value::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose()).collect::<Result<_, _>>().map(Value::Map)
    }
}

//! The types of keys, rows and the data of timers.

use std::fmt;

use data_encoding::{DecodeError, HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};

/// The type of stored data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are those of WIT")]
pub enum DataType {
    Bool,
    U8,
    U16,
    U32,
    U64,
    U128,
    S8,
    S16,
    S32,
    S64,
    S128,
    F32,
    F64,
    Char,
    String,
    Bytes,
    Unit,
    /// Anything that the SDK cannot describe.
    Any,
    Option(Box<DataType>),
    List(Box<DataType>),
    Tuple(Vec<DataType>),
    Map(Box<DataType>, Box<DataType>),
    Record(Vec<Field>),
    Variant(Vec<Case>),
}

/// A field of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Field {
    /// Its name as stored.
    pub name: String,
    /// Its type.
    #[serde(rename = "type")]
    pub ty: DataType,
    /// Its value in rows that lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<Encoded>,
}

/// A case of a variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Case {
    /// Its name as stored.
    pub name: String,
    /// The type of its value, if it has one.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub ty: Option<DataType>,
}

/// A value in the encoding of rows. In JSON it is hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Encoded(pub Vec<u8>);

/// The width and signedness of an integer type.
#[derive(Clone, Copy, Debug)]
pub(super) struct IntegerType {
    pub(super) bytes: usize,
    pub(super) is_signed: bool,
}

impl IntegerType {
    pub(super) fn min(self) -> i128 {
        if self.is_signed { i128::MIN >> (128 - 8 * self.bytes) } else { 0 }
    }

    pub(super) fn max(self) -> u128 {
        u128::MAX >> (128 - 8 * self.bytes + usize::from(self.is_signed))
    }
}

impl DataType {
    pub(super) fn integer(&self) -> Option<IntegerType> {
        let bytes = match self {
            Self::U8 | Self::S8 => 1,
            Self::U16 | Self::S16 => 2,
            Self::U32 | Self::S32 => 4,
            Self::U64 | Self::S64 => 8,
            Self::U128 | Self::S128 => 16,
            _ => return None,
        };
        Some(IntegerType {
            bytes,
            is_signed: matches!(self, Self::S8 | Self::S16 | Self::S32 | Self::S64 | Self::S128),
        })
    }

    /// Whether it is one of the integer types.
    #[must_use]
    pub fn is_integer(&self) -> bool {
        self.integer().is_some()
    }

    /// Whether its values are bytes, which are base64 in JSON.
    #[must_use]
    pub fn is_bytes(&self) -> bool {
        matches!(self, Self::Bytes) || matches!(self, Self::List(item) if **item == Self::U8)
    }

    /// Whether it has a value that is `null` in JSON.
    #[must_use]
    pub fn is_nullable(&self) -> bool {
        matches!(self, Self::Option(_) | Self::Unit | Self::Any)
    }

    /// The named parts of a tuple or a record.
    #[must_use]
    pub fn parts(&self) -> Option<Vec<(String, &Self)>> {
        match self {
            Self::Tuple(items) => Some(items.iter().enumerate().map(|(at, ty)| (at.to_string(), ty)).collect()),
            Self::Record(fields) => Some(fields.iter().map(|field| (field.name.clone(), &field.ty)).collect()),
            _ => None,
        }
    }

    /// The types directly inside this one.
    pub(super) fn children(&self) -> Vec<&Self> {
        match self {
            Self::Option(inner) | Self::List(inner) => vec![inner],
            Self::Tuple(items) => items.iter().collect(),
            Self::Map(key, value) => vec![key, value],
            Self::Record(fields) => fields.iter().map(|field| &field.ty).collect(),
            Self::Variant(cases) => cases.iter().filter_map(|case| case.ty.as_ref()).collect(),
            _ => Vec::new(),
        }
    }

    /// Whether it contains `any`. As a key, it is then opaque.
    #[must_use]
    pub fn has_any(&self) -> bool {
        *self == Self::Any || self.children().into_iter().any(Self::has_any)
    }
}

impl Field {
    /// The encoded value that a row has if it lacks the field. `None` if the field is required.
    pub(super) fn fallback(&self) -> Option<&[u8]> {
        let none = matches!(self.ty, DataType::Option(_)).then_some(&[super::row_format::tag::NONE][..]);
        self.default.as_ref().map(|default| &default.0[..]).or(none)
    }
}

/// Writes the type much as in WIT, but only the names of fields and cases.
impl fmt::Display for DataType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |parts: Vec<String>, separator| parts.join(separator);
        match self {
            Self::Option(inner) => write!(f, "option<{inner}>"),
            Self::List(inner) => write!(f, "list<{inner}>"),
            Self::Map(key, value) => write!(f, "map<{key}, {value}>"),
            Self::Tuple(items) => write!(f, "({})", join(items.iter().map(Self::to_string).collect(), ", ")),
            Self::Record(fields) => write!(f, "{{{}}}", join(fields.iter().map(|it| it.name.clone()).collect(), ", ")),
            Self::Variant(cases) => f.write_str(&join(cases.iter().map(|case| case.name.clone()).collect(), " | ")),
            scalar => f.write_str(serde_json::json!(scalar).as_str().unwrap_or_default()),
        }
    }
}

impl TryFrom<String> for Encoded {
    type Error = DecodeError;

    fn try_from(hex: String) -> Result<Self, DecodeError> {
        HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).map(Self)
    }
}

impl From<Encoded> for String {
    fn from(encoded: Encoded) -> Self {
        HEXLOWER.encode(&encoded.0)
    }
}

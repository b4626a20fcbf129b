//! The types of keys, rows and timer data, as a description states them.
//!
//! They are not traced with serde-reflection, because that finds no defaults of fields, needs hand-written samples of
//! types that validate their input, and fails on those that become [`Type::Any`] here, such as untagged enums.

mod explore;
mod place;
mod probe;
mod trace;
mod value;

pub(crate) use trace::type_of;
pub(crate) use value::Value;

/// The type of a key or a row. The SDK derives it, except for a hand-written [`Key`](crate::Key).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Type {
    /// A type that the host cannot look into.
    Any,
    /// No data.
    Unit,
    /// A `bool`.
    Bool,
    /// An unsigned integer with this many bits.
    Unsigned(u32),
    /// A signed integer with this many bits.
    Signed(u32),
    /// A floating-point number with this many bits.
    Float(u32),
    /// A `char`.
    Char,
    /// A string.
    String,
    /// A byte string.
    Bytes,
    /// A value or none.
    Option(Box<Type>),
    /// Any number of items.
    List(Box<Type>),
    /// A fixed number of items.
    Tuple(Vec<Type>),
    /// Keys and their values.
    Map(Box<Type>, Box<Type>),
    /// Named fields.
    Record(Vec<Field>),
    /// Named cases, each with the type of its value if it has one.
    Variant(Vec<(&'static str, Option<Type>)>),
}

/// A field of a [`Type::Record`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub(crate) name: &'static str,
    pub(crate) ty: Type,
    /// The encoded value that the field has in a row that lacks it.
    pub(crate) default: Option<Vec<u8>>,
}

impl Field {
    /// Creates a field without a default.
    #[must_use]
    pub fn new(name: &'static str, ty: Type) -> Self {
        Self { name, ty, default: None }
    }
}

#[cfg(test)]
mod tests;

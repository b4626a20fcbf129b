//! The types that scripts declare.

use rquickjs::Atom;

pub(super) enum Shape {
    Bool,
    Integer(IntegerType),
    F32,
    F64,
    Char,
    String,
    Bytes,
    Unit,
    Any,
    Option(Box<Shape>),
    List(Box<Shape>),
    Tuple(Vec<Shape>),
    Map(Box<Shape>, Box<Shape>),
    Record(Vec<Field>),
    /// Its values are the tags of the cases.
    Enum(Vec<Case>),
    /// Its values are `{ tag, value }`.
    Variant(Vec<Case>),
}

#[derive(Clone, Copy)]
pub(super) struct IntegerType {
    pub(super) bits: u32,
    pub(super) is_signed: bool,
    pub(super) is_bigint: bool,
}

pub(super) struct Field {
    pub(super) property: String,
    pub(super) atom: Atom<'static>,
    /// Its name in rows.
    pub(super) stored: String,
    pub(super) shape: Shape,
    /// The encoded value for rows that lack the field.
    pub(super) fallback: Option<Vec<u8>>,
}

pub(super) struct Case {
    pub(super) tag: String,
    /// Its name in rows.
    pub(super) stored: String,
    pub(super) shape: Option<Shape>,
}

impl Shape {
    /// Whether values of this type can be keys.
    pub(super) fn is_key(&self) -> bool {
        match self {
            Self::F32 | Self::F64 | Self::Any | Self::List(_) | Self::Map(..) | Self::Variant(_) => false,
            Self::Option(inner) => inner.is_key(),
            Self::Tuple(items) => items.iter().all(Self::is_key),
            Self::Record(fields) => fields.iter().all(|field| field.shape.is_key()),
            Self::Enum(cases) => cases.len() <= 256,
            _ => true,
        }
    }
}

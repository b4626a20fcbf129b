//! The types that scripts declare. `guests/sdks/typescript/src/shape.ts` defines their form in JavaScript.

use rquickjs::{Atom, Object};

use super::integer::IntegerType;
use super::{Error, Result, Value, row_writer};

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
    /// The SDK has limited the nesting.
    pub(super) fn parse(object: &Object<'static>) -> Result<Self> {
        let inner = |name: &str| Self::parse(&object.get(name)?).map(Box::new);
        Ok(match object.get::<_, String>("kind")?.as_str() {
            "bool" => Self::Bool,
            "integer" => Self::Integer(IntegerType {
                bits: object.get("bits")?,
                is_signed: object.get("isSigned")?,
                is_bigint: object.get("isBigint")?,
            }),
            "f32" => Self::F32,
            "f64" => Self::F64,
            "char" => Self::Char,
            "string" => Self::String,
            "bytes" => Self::Bytes,
            "unit" => Self::Unit,
            "any" => Self::Any,
            "option" => Self::Option(inner("inner")?),
            "list" => Self::List(inner("item")?),
            "tuple" => Self::Tuple(parse_all(object, "items", Self::parse)?),
            "map" => Self::Map(inner("key")?, inner("value")?),
            "record" => Self::Record(parse_all(object, "fields", Field::parse)?),
            "enum" => Self::Enum(parse_all(object, "cases", Case::parse)?),
            "variant" => Self::Variant(parse_all(object, "cases", Case::parse)?),
            kind => return Err(Error::new(format!("this version of zraft has no type {kind}: upgrade it"))),
        })
    }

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

impl Field {
    fn parse(object: &Object<'static>) -> Result<Self> {
        let (property, shape): (String, _) = (object.get("property")?, Shape::parse(&object.get("shape")?)?);
        let default: Value = object.get("default")?;
        let has_fallback = !default.is_undefined() || matches!(shape, Shape::Option(_));
        let fallback = has_fallback.then(|| row_writer::encode(&default, &shape, None)).transpose();
        let fallback = fallback.map_err(|error| error.in_field(&property))?;
        let atom = Atom::from_str(object.ctx().clone(), &property)?;
        Ok(Self { property, atom, stored: object.get("stored")?, shape, fallback })
    }
}

impl Case {
    fn parse(object: &Object<'static>) -> Result<Self> {
        let shape = object.get::<_, Option<Object<'_>>>("shape")?.as_ref().map(Shape::parse).transpose()?;
        Ok(Self { tag: object.get("tag")?, stored: object.get("stored")?, shape })
    }
}

fn parse_all<T>(object: &Object<'static>, name: &str, parse: fn(&Object<'static>) -> Result<T>) -> Result<Vec<T>> {
    object.get::<_, Vec<Object<'_>>>(name)?.iter().map(parse).collect()
}

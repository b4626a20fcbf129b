//! Reads a type from its form in JavaScript, which `guests/sdks/typescript/src/shape.ts` defines.

use rquickjs::{Atom, Object};

use super::error::{Error, Result};
use super::row_writer;
use super::shape::{Case, Field, IntegerType, Shape};
use crate::state::Value;

/// The SDK has limited the nesting.
pub(super) fn shape(object: &Object<'static>) -> Result<Shape> {
    let inner = |name: &str| shape(&object.get(name)?).map(Box::new);
    Ok(match object.get::<_, String>("kind")?.as_str() {
        "bool" => Shape::Bool,
        "integer" => Shape::Integer(IntegerType {
            bits: object.get("bits")?,
            is_signed: object.get("isSigned")?,
            is_bigint: object.get("isBigint")?,
        }),
        "f32" => Shape::F32,
        "f64" => Shape::F64,
        "char" => Shape::Char,
        "string" => Shape::String,
        "bytes" => Shape::Bytes,
        "unit" => Shape::Unit,
        "any" => Shape::Any,
        "option" => Shape::Option(inner("inner")?),
        "list" => Shape::List(inner("item")?),
        "tuple" => Shape::Tuple(all(object, "items", shape)?),
        "map" => Shape::Map(inner("key")?, inner("value")?),
        "record" => Shape::Record(all(object, "fields", field)?),
        "enum" => Shape::Enum(all(object, "cases", case)?),
        "variant" => Shape::Variant(all(object, "cases", case)?),
        kind => return Err(Error::new(format!("this version of zraft has no type {kind}: upgrade it"))),
    })
}

fn field(object: &Object<'static>) -> Result<Field> {
    let property: String = object.get("property")?;
    let shape = shape(&object.get("shape")?)?;
    let default: Value = object.get("default")?;
    let has_fallback = !default.is_undefined() || matches!(shape, Shape::Option(_));
    let fallback = has_fallback.then(|| row_writer::encode(&default, &shape, None)).transpose();
    let fallback = fallback.map_err(|error| error.in_field(&property))?;
    let atom = Atom::from_str(object.ctx().clone(), &property)?;
    Ok(Field { property, atom, stored: object.get("stored")?, shape, fallback })
}

fn case(object: &Object<'static>) -> Result<Case> {
    let shape = object.get::<_, Option<Object<'_>>>("shape")?.as_ref().map(shape).transpose()?;
    Ok(Case { tag: object.get("tag")?, stored: object.get("stored")?, shape })
}

fn all<T>(object: &Object<'static>, name: &str, parse: fn(&Object<'static>) -> Result<T>) -> Result<Vec<T>> {
    object.get::<_, Vec<Object<'_>>>(name)?.iter().map(parse).collect()
}

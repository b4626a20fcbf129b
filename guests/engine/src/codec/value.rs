//! Takes JavaScript values apart, and builds them. The encodings share this, so they accept the same values.

use rquickjs::convert::List;
use rquickjs::function::Constructor;
use rquickjs::{Array, Coerced, Function, IntoJs, Object, Type};

use super::error::{Error, Result};
use super::shape::{Case, Field, Shape};
use crate::native::Bytes;
use crate::state::{Value, context};

pub(super) fn expected(what: &str, value: &Value) -> Error {
    let found = match value.type_of() {
        Type::Int | Type::Float => value.get().map(|Coerced(digits)| digits).unwrap_or_default(),
        Type::Undefined => "undefined".to_owned(),
        Type::Null => "null".to_owned(),
        Type::Bool => "a boolean".to_owned(),
        Type::BigInt => "a bigint".to_owned(),
        Type::String => "a string".to_owned(),
        Type::Symbol => "a symbol".to_owned(),
        Type::Array => "an array".to_owned(),
        Type::Function | Type::Constructor => "a function".to_owned(),
        _ if is_instance(value, "Date").unwrap_or(false) => {
            "a Date: convert it with getTime() or toISOString()".to_owned()
        }
        _ if is_instance(value, "Set").unwrap_or(false) => "a Set: convert it with Array.from()".to_owned(),
        _ if is_map(value).unwrap_or(false) => "a Map: convert it with Object.fromEntries() or Array.from()".to_owned(),
        _ => "an object".to_owned(),
    };
    Error::new(format!("expected {what}, found {found}"))
}

pub(super) fn is_none(value: &Value) -> bool {
    value.is_null() || value.is_undefined()
}

pub(super) fn unit(value: &Value) -> Result<()> {
    if is_none(value) { Ok(()) } else { Err(expected("null", value)) }
}

pub(super) fn bool(value: &Value) -> Result<bool> {
    value.as_bool().ok_or_else(|| expected("a boolean", value))
}

pub(super) fn float(value: &Value) -> Result<f64> {
    value.as_number().ok_or_else(|| expected("a number", value))
}

pub(super) fn string(value: &Value) -> Result<String> {
    let string = value.as_string().ok_or_else(|| expected("a string", value))?;
    string.to_string().map_err(|_| Error::new("the string has half of a surrogate pair, which UTF-8 cannot store"))
}

pub(super) fn char(value: &Value) -> Result<char> {
    string(value)?.parse().map_err(|_| expected("one character", value))
}

pub(super) fn bytes(value: &Value) -> Result<Vec<u8>> {
    let is_bytes = value.as_object().is_some_and(Object::is_typed_array::<u8>);
    if is_bytes { Ok(value.get::<Bytes>()?.0) } else { Err(expected("a Uint8Array", value)) }
}

pub(super) fn array(value: &Value) -> Result<&Array<'static>> {
    value.as_array().ok_or_else(|| expected("an array", value))
}

/// Visits the first `count` items of an array.
pub(super) fn each_item(
    array: &Array<'static>,
    count: usize,
    mut visit: impl FnMut(usize, &Value) -> Result<()>,
) -> Result<()> {
    (0..count).try_for_each(|at| visit(at, &array.get(at)?).map_err(|error| error.in_item(at)))
}

pub(super) fn each_part<'a>(
    value: &Value,
    shapes: &'a [Shape],
    mut visit: impl FnMut(&Value, &'a Shape) -> Result<()>,
) -> Result<()> {
    let array = array(value)?;
    if array.len() != shapes.len() {
        return Err(Error::new(format!("expected an array of {} items, found {}", shapes.len(), array.len())));
    }
    each_item(array, shapes.len(), |at, item| visit(item, &shapes[at]))
}

pub(super) fn each_field<'a>(
    value: &Value,
    fields: &'a [Field],
    mut visit: impl FnMut(&Value, &'a Field) -> Result<()>,
) -> Result<()> {
    let object = value.as_object().filter(|_| !value.is_array()).ok_or_else(|| expected("an object", value))?;
    fields.iter().try_for_each(|field| {
        let mut member: Value = object.get(field.atom.clone())?;
        // Every object inherits functions such as `toString`.
        if member.is_function() {
            member = Value::new_undefined(context());
        }
        visit(&member, field).map_err(|error| error.in_field(&field.property))
    })
}

pub(super) fn is_map(value: &Value) -> Result<bool> {
    is_instance(value, "Map")
}

fn is_instance(value: &Value, class: &str) -> Result<bool> {
    let class: Value = context().globals().get(class)?;
    Ok(value.as_object().is_some_and(|object| object.is_instance_of(&class)))
}

pub(super) fn entries(value: &Value) -> Result<Vec<List<(Value, Value)>>> {
    if !is_map(value)? {
        return Err(expected("a Map", value));
    }
    let array: Object<'_> = context().globals().get("Array")?;
    Ok(array.get::<_, Function<'_>>("from")?.call((value.clone(),))?)
}

/// Returns the position of the case with this tag.
pub(super) fn case(tag: &Value, cases: &[Case]) -> Result<usize> {
    let tag_text = tag.as_string().and_then(|tag| tag.to_string().ok());
    cases.iter().position(|case| Some(&case.tag) == tag_text.as_ref()).ok_or_else(|| {
        let tags: Vec<_> = cases.iter().map(|case| format!("\"{}\"", case.tag)).collect();
        expected(&format!("one of {}", tags.join(", ")), tag)
    })
}

/// Returns the position of a variant's case, and its value.
pub(super) fn variant(value: &Value, cases: &[Case]) -> Result<(usize, Value)> {
    let object = value.as_object().ok_or_else(|| expected("an object with a tag", value))?;
    Ok((case(&object.get("tag")?, cases).map_err(|error| error.in_field("tag"))?, object.get("value")?))
}

pub(super) fn make(value: impl IntoJs<'static>) -> Result<Value> {
    Ok(value.into_js(&context())?)
}

pub(super) fn null() -> Value {
    Value::new_null(context())
}

/// Unlike [`make`], this keeps the sign of zero.
pub(super) fn make_float(number: f64) -> Value {
    Value::new_float(context(), number)
}

pub(super) fn make_char(code: u32) -> Result<Value> {
    make(char::from_u32(code).ok_or_else(Error::malformed)?.to_string())
}

pub(super) fn make_record<'a>(fields: &'a [Field], mut read: impl FnMut(&'a Field) -> Result<Value>) -> Result<Value> {
    let object = Object::new(context())?;
    for field in fields {
        object.set(field.atom.clone(), read(field).map_err(|error| error.in_field(&field.property))?)?;
    }
    Ok(object.into_value())
}

pub(super) fn make_map(entries: Vec<(Value, Value)>) -> Result<Value> {
    let class: Constructor<'_> = context().globals().get("Map")?;
    Ok(class.construct((entries.into_iter().map(List).collect::<Vec<_>>(),))?)
}

pub(super) fn make_variant(case: &Case, value: Option<Value>) -> Result<Value> {
    let object = Object::new(context())?;
    object.set("tag", case.tag.as_str())?;
    if let Some(value) = value {
        object.set("value", value)?;
    }
    Ok(object.into_value())
}

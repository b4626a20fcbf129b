//! The JSON schema of a type: exactly what [`Type::from_json`] reads.

use serde_json::{Map, Value as Json, json};

use super::names::NamedTypes;
use crate::interface::Type;
use crate::interface::json::MAX_F32;

/// Matches canonical base64: padded, and with all unused bits zero.
const BASE64: &str = "^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

/// The schema of a type: a reference if it has a name.
pub(super) fn schema(ty: &Type, types: &NamedTypes<'_>) -> Json {
    match types.get(ty) {
        Some(name) => json!({ "$ref": format!("#/components/schemas/{name}") }),
        None => definition(ty, types),
    }
}

/// The schema of a type, or `null` if there is none.
pub(super) fn optional(ty: Option<&Type>, types: &NamedTypes<'_>) -> Json {
    ty.map_or_else(|| json!({ "type": "null" }), |ty| schema(ty, types))
}

/// The schema of a type, whether or not it has a name.
pub(super) fn definition(ty: &Type, types: &NamedTypes<'_>) -> Json {
    match ty {
        Type::Bool => json!({ "type": "boolean" }),
        Type::S8 => integer(i8::MIN, i8::MAX),
        Type::U8 => integer(u8::MIN, u8::MAX),
        Type::S16 => integer(i16::MIN, i16::MAX),
        Type::U16 => integer(u16::MIN, u16::MAX),
        Type::S32 => integer(i32::MIN, i32::MAX),
        Type::U32 => integer(u32::MIN, u32::MAX),
        Type::S64 => {
            let positive = up_to(&i64::MAX.to_string());
            wide_integer(integer(i64::MIN, i64::MAX), format!("^(?:0|-?(?:{positive})|{})$", i64::MIN))
        }
        Type::U64 => wide_integer(integer(u64::MIN, u64::MAX), format!("^(?:0|{})$", up_to(&u64::MAX.to_string()))),
        Type::F32 => float(MAX_F32),
        Type::F64 => float(f64::MAX),
        Type::Char => json!({ "type": "string", "minLength": 1, "maxLength": 1 }),
        Type::String => json!({ "type": "string" }),
        Type::List(element) if **element == Type::U8 => {
            json!({ "type": "string", "contentEncoding": "base64", "pattern": BASE64 })
        }
        Type::List(element) => json!({ "type": "array", "items": schema(element, types) }),
        Type::Option(inner) => json!({ "anyOf": [within_option(inner, types), { "type": "null" }] }),
        Type::Result { ok, err } => json!({ "oneOf": [
            object([("ok", optional(ok.as_deref(), types), true)]),
            object([("err", optional(err.as_deref(), types), true)]),
        ] }),
        Type::Tuple(items) => tuple(items.iter(), items.len(), types),
        Type::Record { fields, .. } => record(fields, types),
        Type::Variant { cases, .. } => {
            let bare: Vec<_> = cases.iter().filter(|(_, ty)| ty.is_none()).map(|(name, _)| name).collect();
            let with_value = cases.iter().filter_map(|(name, ty)| Some((name, ty.as_ref()?)));
            let mut forms: Vec<_> =
                with_value.map(|(name, ty)| object([(name.as_str(), schema(ty, types), true)])).collect();
            if !bare.is_empty() {
                forms.push(json!({ "type": "string", "enum": bare }));
            }
            json!({ "oneOf": forms })
        }
        Type::Enum { cases, .. } => json!({ "type": "string", "enum": cases }),
        Type::Flags { flags, .. } => {
            json!({ "type": "array", "items": { "type": "string", "enum": flags }, "uniqueItems": true })
        }
    }
}

/// The schema of a record, or of arguments by their names.
pub(super) fn record(fields: &[(String, Type)], types: &NamedTypes<'_>) -> Json {
    let field = |(name, ty): &'_ (String, Type)| (name.clone(), schema(ty, types), !matches!(ty, Type::Option(_)));
    object(fields.iter().map(field))
}

/// The schema of an array with a type for each position, of which the first `required` must be there.
pub(super) fn tuple<'a>(items: impl Iterator<Item = &'a Type>, required: usize, types: &NamedTypes<'_>) -> Json {
    let items: Vec<_> = items.map(|item| schema(item, types)).collect();
    // openapi-python-client needs either `items` or `prefixItems`, and rejects `"items": false`.
    if items.is_empty() {
        return json!({ "type": "array", "maxItems": 0, "items": {} });
    }
    json!({ "type": "array", "maxItems": items.len(), "prefixItems": items, "minItems": required })
}

/// An object with these properties and no others, each with whether it is required.
fn object<N: Into<String>>(properties: impl IntoIterator<Item = (N, Json, bool)>) -> Json {
    let (mut schemas, mut required) = (Map::new(), Vec::new());
    for (name, schema, is_required) in properties {
        let name = name.into();
        if is_required {
            required.push(name.clone());
        }
        schemas.insert(name, schema);
    }
    json!({ "type": "object", "properties": schemas, "required": required, "additionalProperties": false })
}

/// Returns the schema of an option's value. A nested option is an array, because `null` is already taken.
fn within_option(ty: &Type, types: &NamedTypes<'_>) -> Json {
    match ty {
        Type::Option(inner) => json!({ "type": "array", "items": within_option(inner, types), "maxItems": 1 }),
        ty => schema(ty, types),
    }
}

fn integer<T: Into<Json>>(min: T, max: T) -> Json {
    json!({ "type": "integer", "minimum": min.into(), "maximum": max.into() })
}

/// The schema of an integer that can also be written as a string.
fn wide_integer(integer: Json, pattern: String) -> Json {
    json!({ "anyOf": [integer, { "type": "string", "pattern": pattern }] })
}

fn float(max: f64) -> Json {
    json!({ "anyOf": [
        { "type": "number", "minimum": -max, "maximum": max },
        { "type": "string", "enum": ["NaN", "Infinity", "-Infinity"] },
    ] })
}

/// A pattern for the positive integers up to `max`, without leading zeros.
fn up_to(max: &str) -> String {
    let rest = |from: usize| match max.len() - from {
        0 => String::new(),
        digits => format!("[0-9]{{{digits}}}"),
    };
    let shorter = format!("[1-9][0-9]{{0,{}}}", max.len() - 2);
    // The numbers that share a prefix with `max` and continue with a smaller digit.
    let smaller = max.bytes().enumerate().filter_map(|(at, digit)| {
        let lowest = if at == 0 { b'1' } else { b'0' };
        let digits = |digit: u8| format!("[{}-{}]", char::from(lowest), char::from(digit - 1));
        (digit > lowest).then(|| format!("{}{}{}", &max[..at], digits(digit), rest(at + 1)))
    });
    let all: Vec<_> = std::iter::once(shorter).chain(smaller).chain([max.to_owned()]).collect();
    all.join("|")
}

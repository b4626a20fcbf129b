//! Converts rows to JSON and back, without loss.

use data_encoding::BASE64;
use serde_json::{Map, Value as Json, json};

use super::conform::check_range;
use super::datum::{Datum, signed};
use super::encoder::Encoder;
use super::row_format::tag;
use super::{Case, DataType, Encoded, Field};
use crate::interface::{MAX_EXACT_INTEGER, Type, Value, ValueError, listed, quoted, summary};

/// The only key of an object that holds a value of type `any` for which JSON has no equivalent.
const ENCODED: &str = "$encoded";

/// Converts an encoded value. A part that does not have its type is shown as if it had the type `any`.
pub(super) fn decode(bytes: &[u8], ty: &DataType) -> Result<Json, ValueError> {
    Datum::decode(bytes).map(|datum| to_json(&datum, ty))
}

fn to_json(datum: &Datum<'_>, ty: &DataType) -> Json {
    typed(datum, ty).unwrap_or_else(|| untyped(datum))
}

fn typed(datum: &Datum<'_>, ty: &DataType) -> Option<Json> {
    Some(match (ty, datum) {
        _ if ty.is_bytes() => json!(BASE64.encode(&datum.bytes()?)),
        _ if ty.integer().is_some() => integer_to_json(datum)?,
        (DataType::F32, Datum::F32(number)) => Type::F32.to_json(&Value::F32(*number)).ok()?,
        (DataType::F64, Datum::F32(number)) => Type::F64.to_json(&Value::F64((*number).into())).ok()?,
        (DataType::F64, Datum::F64(number)) => Type::F64.to_json(&Value::F64(*number)).ok()?,
        (DataType::Char, Datum::Char(char)) => json!(char),
        (DataType::Unit, Datum::Unit) => Json::Null,
        (DataType::Option(inner), _) => datum.optional().map_or(Json::Null, |value| some(to_json(value, inner), inner)),
        (DataType::List(ty), _) => datum.items()?.iter().map(|item| to_json(item, ty)).collect(),
        (DataType::Tuple(types), _) => {
            let items = datum.items().filter(|items| items.len() == types.len())?;
            items.iter().zip(types).map(|(item, ty)| to_json(item, ty)).collect()
        }
        (DataType::Map(key_type, ty), Datum::Map(entries)) if **key_type == DataType::String => {
            object(entries, |value| to_json(value, ty))?
        }
        (DataType::Map(key_type, ty), Datum::Map(entries)) => {
            entries.iter().map(|(key, value)| json!([to_json(key, key_type), to_json(value, ty)])).collect()
        }
        (DataType::Record(fields), Datum::Map(_)) => {
            let value = |field: &Field| match datum.field(&field.name) {
                Some(value) => Some(to_json(value, &field.ty)),
                None => decode(field.fallback()?, &field.ty).ok(),
            };
            fields.iter().filter_map(|field| Some((field.name.clone(), value(field)?))).collect()
        }
        (DataType::Variant(cases), Datum::Map(_)) => {
            let (name, value) = datum.case()?;
            json!({ name: to_json(value?, cases.iter().find(|case| case.name == name)?.ty.as_ref()?) })
        }
        _ => return None,
    })
}

fn untyped(datum: &Datum<'_>) -> Json {
    let plain = match datum {
        Datum::None => Some(Json::Null),
        Datum::Some(inner) if !matches!(**inner, Datum::None | Datum::Some(_) | Datum::Unit) => Some(untyped(inner)),
        Datum::Bool(value) => Some(json!(value)),
        Datum::Unsigned(_) | Datum::Negative(_) => integer_to_json(datum).filter(Json::is_number),
        Datum::F64(number) if number.is_finite() => Some(json!(number)),
        Datum::Text(text) => Some(json!(text)),
        Datum::Seq(_) | Datum::Packed(_) => datum.items().map(|items| items.iter().map(untyped).collect()),
        Datum::Map(entries) if datum.field(ENCODED).is_none() => object(entries, untyped),
        _ => None,
    };
    plain.unwrap_or_else(|| {
        let mut encoder = Encoder::default();
        encoder.value(datum);
        json!({ ENCODED: Encoded(encoder.bytes) })
    })
}

/// Returns `None` unless all keys are strings.
fn object(entries: &[(Datum<'_>, Datum<'_>)], convert: impl Fn(&Datum<'_>) -> Json) -> Option<Json> {
    let names = entries.iter().map(|(key, _)| if let Datum::Text(name) = key { Some(*name) } else { None });
    let names: Vec<_> = names.collect::<Option<_>>()?;
    Some(names.into_iter().zip(entries.iter().map(|(_, value)| convert(value))).collect())
}

pub(super) fn integer_to_json(datum: &Datum<'_>) -> Option<Json> {
    let is_exact = |magnitude| magnitude <= u128::from(MAX_EXACT_INTEGER);
    Some(match *datum {
        Datum::Unsigned(number) if is_exact(number) => json!(number as u64),
        Datum::Negative(number) if is_exact(number.unsigned_abs()) => json!(number as i64),
        Datum::Unsigned(number) => json!(number.to_string()),
        Datum::Negative(number) => json!(number.to_string()),
        _ => return None,
    })
}

/// The JSON of an option that has this value.
pub(super) fn some(value: Json, ty: &DataType) -> Json {
    if ty.is_nullable() { json!([value]) } else { value }
}

/// Encodes a value after the bytes of `start`.
pub(super) fn encode(json: &Json, ty: &DataType, start: Vec<u8>) -> Result<Vec<u8>, ValueError> {
    let mut encoder = Encoder::default();
    encoder.bytes = start;
    write(json, ty, &mut encoder).map(|()| encoder.bytes)
}

/// Like [`encode`], for JSON from a file. Defaults can make a value any number of times larger than its text.
pub(super) fn encode_bounded(json: &Json, ty: &DataType, start: Vec<u8>) -> Result<Vec<u8>, ValueError> {
    let mut encoder = Encoder::default();
    encoder.bytes = start;
    // A list of bytes takes up to twice its size until it is packed.
    encoder.max_bytes = Some(2 * crate::protocol::MAX_DATA_BYTES);
    write(json, ty, &mut encoder).map(|()| encoder.bytes)
}

fn write(json: &Json, ty: &DataType, out: &mut Encoder) -> Result<(), ValueError> {
    if out.max_bytes.is_some_and(|max_bytes| out.bytes.len() > max_bytes) {
        return Err(ValueError::new("the value is larger than a row may be"));
    }
    let mismatch = || ValueError::expected(ty, summary(json));
    match (ty, json) {
        (DataType::Any, _) => write_untyped(json, out)?,
        (DataType::Bytes, _) => out.value(&Datum::Bytes(&base64(json)?)),
        _ if ty.is_bytes() => out.value(&Datum::Packed(&base64(json)?)),
        (DataType::Bool, Json::Bool(value)) => out.value(&Datum::Bool(*value)),
        (DataType::String, Json::String(text)) => out.value(&Datum::Text(text)),
        (DataType::Unit, Json::Null) => out.tag(tag::UNIT),
        (DataType::F32, _) if let Value::F32(number) = Type::F32.from_json(json)? => out.value(&Datum::F32(number)),
        (DataType::F64, _) if let Value::F64(number) = Type::F64.from_json(json)? => out.value(&Datum::F64(number)),
        (DataType::Char, _) if let Value::Char(char) = Type::Char.from_json(json)? => out.value(&Datum::Char(char)),
        (DataType::Option(_), Json::Null) => out.tag(tag::NONE),
        (DataType::Option(inner), _) => {
            let value = match json.as_array().map(Vec::as_slice) {
                _ if !inner.is_nullable() => json,
                Some([value]) => value,
                _ => return Err(ValueError::expected("null, or an array of one value", summary(json))),
            };
            out.tag(tag::SOME);
            write(value, inner, out)?;
        }
        (DataType::List(ty), Json::Array(items)) => write_items(items.iter().zip(std::iter::repeat(&**ty)), out)?,
        (DataType::Tuple(types), Json::Array(items)) if items.len() == types.len() => {
            write_items(items.iter().zip(types), out)?;
        }
        (DataType::Map(key, ty), Json::Object(entries)) if **key == DataType::String => write_object(entries, ty, out)?,
        (DataType::Map(key_type, ty), Json::Array(pairs)) => {
            out.tag(tag::MAP);
            for (at, pair) in pairs.iter().enumerate() {
                let written = match pair.as_array().map(Vec::as_slice) {
                    Some([key, value]) => write(key, key_type, out).and_then(|()| write(value, ty, out)),
                    _ => Err(ValueError::expected("an array of a key and a value", summary(pair))),
                };
                written.map_err(|error| error.in_element(at))?;
            }
            out.tag(tag::END);
        }
        (DataType::Record(fields), Json::Object(values)) => write_record(values, fields, out)?,
        (DataType::Variant(cases), _) => write_case(json, cases, out).ok_or_else(mismatch)??,
        _ => out.value(&integer(json).filter(|number| check_range(number, ty).is_ok()).ok_or_else(mismatch)?),
    }
    Ok(())
}

fn write_untyped(json: &Json, out: &mut Encoder) -> Result<(), ValueError> {
    match json {
        Json::Null => out.tag(tag::NONE),
        Json::Bool(value) => out.value(&Datum::Bool(*value)),
        Json::Number(number) => {
            out.value(&number.as_i128().map_or(Datum::F64(number.as_f64().unwrap_or_default()), signed));
        }
        Json::String(text) => out.value(&Datum::Text(text)),
        Json::Array(items) => write_items(items.iter().zip(std::iter::repeat(&DataType::Any)), out)?,
        Json::Object(entries) if let Some(hex) = entries.get(ENCODED) => {
            let encoded = hex.as_str().filter(|_| entries.len() == 1).and_then(|hex| hex.to_owned().try_into().ok());
            let Encoded(bytes) = encoded.ok_or_else(|| ValueError::expected(r#"{"$encoded": HEX}"#, summary(json)))?;
            out.value(&Datum::decode(&bytes)?);
        }
        Json::Object(entries) => write_object(entries, &DataType::Any, out)?,
    }
    Ok(())
}

fn write_items<'a>(items: impl Iterator<Item = (&'a Json, &'a DataType)>, out: &mut Encoder) -> Result<(), ValueError> {
    let start = out.begin_sequence();
    for (at, (item, ty)) in items.enumerate() {
        write(item, ty, out).map_err(|error| error.in_element(at))?;
    }
    out.end_sequence(start);
    Ok(())
}

fn write_object(entries: &Map<String, Json>, ty: &DataType, out: &mut Encoder) -> Result<(), ValueError> {
    out.tag(tag::MAP);
    for (name, value) in entries {
        out.value(&Datum::Text(name));
        write(value, ty, out).map_err(|error| error.in_field(&quoted(name)))?;
    }
    out.tag(tag::END);
    Ok(())
}

fn write_record(values: &Map<String, Json>, fields: &[Field], out: &mut Encoder) -> Result<(), ValueError> {
    if let Some(name) = values.keys().find(|name| !fields.iter().any(|field| field.name == **name)) {
        let known = listed(fields.iter().map(|field| &field.name));
        return Err(ValueError::new(format!("there is no field {}; there are {known}", quoted(name))));
    }
    out.tag(tag::MAP);
    for field in fields {
        out.name(&field.name);
        let written = match (values.get(&field.name), field.fallback()) {
            (Some(value), _) => write(value, &field.ty, out),
            (None, Some(fallback)) => decode(fallback, &field.ty).and_then(|value| write(&value, &field.ty, out)),
            (None, None) => Err(ValueError::new(format!("the field is missing; expected {}", field.ty))),
        };
        written.map_err(|error| error.in_field(&field.name))?;
    }
    out.tag(tag::END);
    Ok(())
}

/// Returns `None` if the JSON is none of the cases.
fn write_case(json: &Json, cases: &[Case], out: &mut Encoder) -> Option<Result<(), ValueError>> {
    let (name, value) = match json {
        Json::String(name) => (name, None),
        Json::Object(entries) if entries.len() == 1 => {
            entries.iter().next().map(|(name, value)| (name, Some(value)))?
        }
        _ => return None,
    };
    let case = cases.iter().find(|case| case.name == *name && case.ty.is_some() == value.is_some())?;
    let Some((value, ty)) = value.zip(case.ty.as_ref()) else {
        out.name(name);
        return Some(Ok(()));
    };
    out.tag(tag::MAP);
    out.name(name);
    let written = write(value, ty, out).map_err(|error| error.in_field(name));
    out.tag(tag::END);
    Some(written)
}

fn integer(json: &Json) -> Option<Datum<'static>> {
    match json {
        Json::Number(number) => number.as_i128().map(signed),
        Json::String(text) => text.parse().map(Datum::Unsigned).or_else(|_| text.parse().map(signed)).ok(),
        _ => None,
    }
}

pub(super) fn base64(json: &Json) -> Result<Vec<u8>, ValueError> {
    let bytes = json.as_str().and_then(|text| BASE64.decode(text.as_bytes()).ok());
    bytes.ok_or_else(|| ValueError::expected("a string in base64", summary(json)))
}

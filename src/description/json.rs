//! Converts rows to JSON and back, without loss.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde::ser::{Error as _, SerializeMap as _};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value as Json, json};

use super::conform::check_range;
use super::datum::{Datum, signed};
use super::encoder::Encoder;
use super::row_format::tag;
use super::{Case, DataType, Encoded, Field};
use crate::interface::{MAX_EXACT_INTEGER, Type, Value, ValueError, listed, quoted, summary};

/// The only key of an object that holds a value of type `any` for which JSON has no equivalent.
const ENCODED: &str = "$encoded";

/// Converts an encoded value.
pub(super) fn decode(bytes: &[u8], ty: &DataType) -> Result<Json, ValueError> {
    Datum::decode(bytes).map(|datum| json!(Typed(&datum, ty)))
}

/// Serializes as the JSON of a value. A part that does not have its type is shown as if it had the type `any`.
pub(super) struct Typed<'a>(pub(super) &'a Datum<'a>, pub(super) &'a DataType);

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(datum, ty) = *self;
        let float = |ty: Type, value| ty.to_json(&value).map_err(S::Error::custom);
        match (ty, datum) {
            _ if ty.is_bytes() => match datum.bytes() {
                Some(bytes) => out.serialize_str(&BASE64.encode(&bytes)),
                None => untyped(datum, out),
            },
            (_, Datum::Unsigned(_) | Datum::Negative(_)) if ty.integer().is_some() => {
                integer_to_json(datum).serialize(out)
            }
            (DataType::F32, Datum::F32(number)) => float(Type::F32, Value::F32(*number))?.serialize(out),
            (DataType::F64, Datum::F32(number)) => float(Type::F64, Value::F64((*number).into()))?.serialize(out),
            (DataType::F64, Datum::F64(number)) => float(Type::F64, Value::F64(*number))?.serialize(out),
            (DataType::Char, Datum::Char(char)) => out.serialize_char(*char),
            (DataType::Unit, Datum::Unit) => out.serialize_unit(),
            (DataType::Option(inner), _) => match datum.optional() {
                Some(value) if inner.is_nullable() => [Typed(value, inner)].serialize(out),
                value => value.map(|value| Typed(value, inner)).serialize(out),
            },
            (DataType::List(ty), _) if let Some(items) = datum.items() => {
                out.collect_seq(items.iter().map(|item| Typed(item, ty)))
            }
            (DataType::Tuple(types), _) if let Some(items) = datum.items().filter(|it| it.len() == types.len()) => {
                out.collect_seq(items.iter().zip(types).map(|(item, ty)| Typed(item, ty)))
            }
            (DataType::Map(key_type, ty), Datum::Map(entries)) if **key_type != DataType::String => {
                out.collect_seq(entries.iter().map(|(key, value)| [Typed(key, key_type), Typed(value, ty)]))
            }
            (DataType::Map(_, ty), Datum::Map(entries)) if let Some(members) = object(entries, ty) => {
                members.serialize(out)
            }
            (DataType::Record(fields), Datum::Map(_)) => record(datum, fields, out),
            (DataType::Variant(cases), _) if let Some(member) = case(datum, cases) => out.collect_map([member]),
            _ => untyped(datum, out),
        }
    }
}

fn untyped<S: Serializer>(datum: &Datum<'_>, out: S) -> Result<S::Ok, S::Error> {
    match datum {
        Datum::None => out.serialize_unit(),
        Datum::Some(inner) if !matches!(**inner, Datum::None | Datum::Some(_) | Datum::Unit) => untyped(inner, out),
        Datum::Bool(value) => out.serialize_bool(*value),
        _ if let Some(Json::Number(number)) = integer_to_json(datum) => number.serialize(out),
        Datum::F64(number) if number.is_finite() => out.serialize_f64(*number),
        Datum::Text(text) => out.serialize_str(text),
        Datum::Packed(bytes) => out.collect_seq(*bytes),
        Datum::Seq(items) => out.collect_seq(items.iter().map(|item| Typed(item, &DataType::Any))),
        Datum::Map(entries)
            if datum.field(ENCODED).is_none()
                && let Some(members) = object(entries, &DataType::Any) =>
        {
            members.serialize(out)
        }
        _ => {
            let mut encoder = Encoder::default();
            encoder.value(datum);
            out.collect_map([(ENCODED, Encoded(encoder.bytes))])
        }
    }
}

/// Returns `None` unless all keys are strings.
fn object<'a>(entries: &'a [(Datum<'a>, Datum<'a>)], ty: &'a DataType) -> Option<BTreeMap<&'a str, Typed<'a>>> {
    let mut members = BTreeMap::new();
    for (key, value) in entries {
        let Datum::Text(name) = key else { return None };
        members.insert(*name, Typed(value, ty));
    }
    Some(members)
}

fn record<S: Serializer>(datum: &Datum<'_>, fields: &[Field], out: S) -> Result<S::Ok, S::Error> {
    let mut sorted: Vec<_> = fields.iter().collect();
    sorted.sort_by_key(|field| &field.name);

    let mut object = out.serialize_map(None)?;
    for field in sorted {
        if let Some(value) = datum.field(&field.name) {
            object.serialize_entry(&field.name, &Typed(value, &field.ty))?;
        } else if let Some(Ok(fallback)) = field.fallback().map(Datum::decode) {
            object.serialize_entry(&field.name, &Typed(&fallback, &field.ty))?;
        }
    }
    object.end()
}

/// Returns `None` unless it is one of the cases that have a value.
fn case<'a>(datum: &'a Datum<'a>, cases: &'a [Case]) -> Option<(&'a str, Typed<'a>)> {
    let (name, value) = datum.case()?;
    Some((name, Typed(value?, cases.iter().find(|case| case.name == name)?.ty.as_ref()?)))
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

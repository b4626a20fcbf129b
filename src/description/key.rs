//! The encoding of keys, which sort as their values do.

use data_encoding::BASE64;
use serde_json::{Value as Json, json};

use super::DataType;
use super::conform::check_range;
use super::datum::{Datum, signed};
use super::json::{self, integer_to_json};
use crate::interface::ValueError;

/// Whether keys can have this type.
pub(super) fn is_key_type(ty: &DataType) -> bool {
    match ty {
        DataType::F32 | DataType::F64 | DataType::List(_) | DataType::Map(..) => false,
        DataType::Variant(cases) => cases.len() <= 256 && cases.iter().all(|case| case.ty.is_none()),
        _ => ty.children().into_iter().all(is_key_type),
    }
}

/// Appends a value as a key of this type.
pub(super) fn write(datum: &Datum<'_>, ty: &DataType, out: &mut Vec<u8>) -> Result<(), ValueError> {
    let mismatch = || ValueError::expected(ty, datum.kind());
    match (ty, datum) {
        (DataType::Unit, _) => {}
        (DataType::Bool, Datum::Bool(value)) => out.push(u8::from(*value)),
        (DataType::Char, Datum::Char(char)) => out.extend(u32::from(*char).to_be_bytes()),
        (DataType::String, Datum::Text(text)) => write_bytes(text.as_bytes(), out),
        (DataType::Bytes, _) => write_bytes(&datum.bytes().ok_or_else(mismatch)?, out),
        (DataType::Option(inner), _) => {
            out.push(u8::from(datum.optional().is_some()));
            datum.optional().map_or(Ok(()), |value| write(value, inner, out))?;
        }
        (DataType::Tuple(types), _) => {
            let items = datum.items().filter(|items| items.len() == types.len()).ok_or_else(mismatch)?;
            items.iter().zip(types).try_for_each(|(item, ty)| write(item, ty, out))?;
        }
        (DataType::Record(fields), _) => {
            for field in fields {
                let value = datum.field(&field.name).ok_or_else(mismatch);
                value.and_then(|value| write(value, &field.ty, out)).map_err(|error| error.in_field(&field.name))?;
            }
        }
        (DataType::Variant(cases), Datum::Text(name)) => {
            out.push(cases.iter().position(|case| case.name == *name).ok_or_else(mismatch)? as u8);
        }
        _ => {
            check_range(datum, ty)?;
            let (integer, bits) = match (ty.integer(), datum) {
                (Some(integer), Datum::Unsigned(number)) => (integer, *number),
                (Some(integer), Datum::Negative(number)) => (integer, number.cast_unsigned()),
                _ => return Err(mismatch()),
            };
            // Subtracting the minimum inverts the sign bit.
            out.extend(&bits.wrapping_sub(integer.min().cast_unsigned()).to_be_bytes()[16 - integer.bytes..]);
        }
    }
    Ok(())
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.push(*byte);
        if *byte == 0 {
            out.push(u8::MAX);
        }
    }
    out.extend([0, 0]);
}

/// Encodes a key that is given in JSON.
pub(super) fn from_json(json: &Json, ty: &DataType) -> Result<Vec<u8>, ValueError> {
    if ty.has_any() {
        return json::base64(json);
    }
    let mut key = Vec::new();
    write(&Datum::decode(&json::encode(json, ty, Vec::new())?)?, ty, &mut key).map(|()| key)
}

/// Encodes the start of some keys: of a string, or the first parts of a tuple or a record.
pub(super) fn prefix_from_json(json: &Json, ty: &DataType) -> Result<Vec<u8>, ValueError> {
    match (ty.parts().filter(|_| !ty.has_any()), json) {
        (None, _) if matches!(ty, DataType::String | DataType::Bytes) => {
            from_json(json, ty).map(|key| key[..key.len() - 2].to_vec())
        }
        (Some(parts), Json::Array(values)) if values.len() <= parts.len() => {
            let part =
                |(json, (name, ty)): (_, (String, _))| from_json(json, ty).map_err(|error| error.in_field(&name));
            values.iter().zip(parts).map(part).collect::<Result<Vec<_>, _>>().map(|parts| parts.concat())
        }
        _ => from_json(json, ty),
    }
}

/// Decodes a whole key.
pub(super) fn to_json(mut key: &[u8], ty: &DataType) -> Result<Json, ValueError> {
    if ty.has_any() {
        return Ok(json!(BASE64.encode(key)));
    }
    read(&mut key, ty).filter(|_| key.is_empty()).ok_or_else(|| ValueError::new(format!("its key is not of type {ty}")))
}

/// Decodes a value from the start of a key, and advances past it.
pub(super) fn read(key: &mut &[u8], ty: &DataType) -> Option<Json> {
    Some(match ty {
        DataType::Unit => Json::Null,
        DataType::Bool => json!(read_bool(key)?),
        DataType::Char => json!(char::from_u32(read_number(key, 4)? as u32)?),
        DataType::String => json!(String::from_utf8(read_bytes(key)?).ok()?),
        DataType::Bytes => json!(BASE64.encode(&read_bytes(key)?)),
        DataType::Option(inner) => match read_bool(key)? {
            true => json::some(read(key, inner)?, inner),
            false => Json::Null,
        },
        DataType::Tuple(types) => types.iter().map(|ty| read(key, ty)).collect::<Option<_>>()?,
        DataType::Record(fields) => {
            fields.iter().map(|field| Some((field.name.clone(), read(key, &field.ty)?))).collect::<Option<_>>()?
        }
        DataType::Variant(cases) => json!(cases.get(read_number(key, 1)? as usize)?.name),
        _ => {
            let integer = ty.integer()?;
            let bits = read_number(key, integer.bytes)?;
            let number = bits.cast_signed().wrapping_add(integer.min());
            integer_to_json(&if integer.is_signed { signed(number) } else { Datum::Unsigned(bits) })?
        }
    })
}

fn read_number(key: &mut &[u8], bytes: usize) -> Option<u128> {
    Some(key.split_off(..bytes)?.iter().fold(0, |number, byte| number << 8 | u128::from(*byte)))
}

fn read_bool(key: &mut &[u8]) -> Option<bool> {
    read_number(key, 1).filter(|number| *number < 2).map(|number| number == 1)
}

fn read_bytes(key: &mut &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let byte = *key.split_off_first()?;
        if byte == 0 {
            match *key.split_off_first()? {
                0 => return Some(bytes),
                u8::MAX => {}
                _ => return None,
            }
        }
        bytes.push(byte);
    }
}

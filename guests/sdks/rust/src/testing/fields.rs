//! Builds the key of a row in an index on fields from the stored bytes and the described types, as a node does.

use crate::description::schema::TableSchema;
use crate::types::{Type, Value};
use crate::{Key, ToKey, described};

/// Returns the fields of an index, each with the type that it has in the index key.
///
/// # Panics
/// Panics if a field does not exist, or the key of the index cannot hold it.
pub(super) fn typed<'a>(
    table: &TableSchema,
    index: &str,
    fields: &[&'static str],
    key: &'a Type,
) -> Vec<(&'static str, &'a Type)> {
    let types = match key {
        _ if fields.len() == 1 => std::slice::from_ref(key),
        Type::Tuple(types) if types.len() == fields.len() => types.as_slice(),
        _ => panic!("the index '{index}' has {} fields, so its key must be a tuple of as many", fields.len()),
    };
    for (field, ty) in fields.iter().zip(types) {
        let found = select(table, field, &Value::None, &Value::None).map(|(found, _)| found);
        let found = found.unwrap_or_else(|| panic!("the index '{index}' is on '{field}', which is no described field"));
        let fits = if field.starts_with("$key") { ty == found && is_known(&table.key) } else { holds(ty, found) };
        assert!(fits, "the index '{index}' has {ty:?} for the field '{field}', which is {found:?}");
    }
    fields.iter().copied().zip(types).collect()
}

/// Returns the encoded index key of a row, and whether one of its fields is `None`.
pub(super) fn index_key(table: &TableSchema, fields: &[(&str, &Type)], mut key: &[u8], row: &Value) -> (Vec<u8>, bool) {
    let key = read(&table.key, &mut key).unwrap_or(Value::None);
    let (mut bytes, mut has_none) = (Vec::new(), false);
    for (field, ty) in fields {
        let (_, value) = select(table, field, &key, row).expect("the fields were checked");
        has_none |= value == Value::None;
        let written = write(&value, ty, &mut bytes);
        written.unwrap_or_else(|| panic!("the field '{field}' of a row of '{}' is no {ty:?}: {value:?}", table.name));
    }
    (bytes, has_none)
}

/// Follows the path of a field through the types and the values.
fn select<'a>(table: &'a TableSchema, field: &str, key: &Value, row: &Value) -> Option<(&'a Type, Value)> {
    let mut path = field.split('.').peekable();
    let is_key = path.next_if(|first| ["$key", "$row"].contains(first)) == Some("$key");
    let start = if is_key { (&table.key, key.clone()) } else { (&table.row, row.clone()) };
    path.try_fold(start, |(ty, value), name| match ty {
        Type::Record(fields) => {
            let field = fields.iter().find(|field| field.name == name)?;
            let default = || described::read(field.default.as_ref()?).ok();
            Some((&field.ty, value.get(&name.into()).cloned().or_else(default).unwrap_or(Value::None)))
        }
        Type::Tuple(types) if is_key => {
            let position: usize = name.parse().ok()?;
            let item = if let Value::List(items) = &value { items.get(position).cloned() } else { None };
            Some((types.get(position)?, item.unwrap_or(Value::None)))
        }
        _ => None,
    })
}

/// Returns whether a key has no opaque part.
fn is_known(key: &Type) -> bool {
    match key {
        Type::Option(part) => is_known(part),
        Type::Tuple(parts) => parts.iter().all(is_known),
        Type::Record(fields) => fields.iter().all(|field| is_known(&field.ty)),
        _ => *key != Type::Any,
    }
}

/// Returns whether a key of type `key` can hold every value of type `field`.
fn holds(key: &Type, field: &Type) -> bool {
    match (key, field) {
        (Type::Any | Type::Float(_) | Type::List(_) | Type::Map(..), _) => false,
        (Type::Unsigned(wide), Type::Unsigned(bits)) | (Type::Signed(wide), Type::Signed(bits)) => wide >= bits,
        (Type::Signed(wide), Type::Unsigned(bits)) => wide > bits,
        (Type::Bytes, Type::List(item)) => **item == Type::Unsigned(8),
        (Type::Option(key), Type::Option(field)) => holds(key, field),
        (Type::Option(key), field) => holds(key, field),
        (Type::Tuple(keys), Type::Tuple(fields)) => {
            keys.len() == fields.len() && keys.iter().zip(fields).all(|(key, field)| holds(key, field))
        }
        (Type::Variant(keys), Type::Variant(cases)) => cases.iter().all(|case| keys.contains(case)),
        _ => key == field,
    }
}

fn read(ty: &Type, bytes: &mut &[u8]) -> Option<Value> {
    let mut number = |bits: u32| {
        let taken = bytes.split_off(..bits as usize / 8)?;
        Some(taken.iter().fold(0, |number, byte| number << 8 | u128::from(*byte)))
    };
    Some(match ty {
        Type::Unit => Value::Unit,
        Type::Unsigned(bits) => Value::Natural(number(*bits)?),
        Type::Signed(bits) => match number(*bits)?.wrapping_sub(1 << (bits - 1)).cast_signed() {
            negative @ ..0 => Value::Negative(negative),
            natural => Value::Natural(natural.cast_unsigned()),
        },
        Type::Bool => Value::Bool(Key::read(bytes)?),
        Type::Char => Value::Char(Key::read(bytes)?),
        Type::String => Value::String(Key::read(bytes)?),
        Type::Bytes => Value::Bytes(Key::read(bytes)?),
        Type::Option(ty) if bool::read(bytes)? => Value::Some(Box::new(read(ty, bytes)?)),
        Type::Option(_) => Value::None,
        Type::Tuple(types) => Value::List(types.iter().map(|ty| read(ty, bytes)).collect::<Option<_>>()?),
        Type::Record(fields) => {
            let entries = fields.iter().map(|field| Some((field.name.into(), read(&field.ty, bytes)?)));
            Value::Map(entries.collect::<Option<_>>()?)
        }
        Type::Variant(cases) => cases.get(usize::from(u8::read(bytes)?))?.0.into(),
        Type::Any | Type::Float(_) | Type::List(_) | Type::Map(..) => return None,
    })
}

fn write(value: &Value, ty: &Type, bytes: &mut Vec<u8>) -> Option<()> {
    let mut number = |number: u128, bits: u32| bytes.extend(&number.to_be_bytes()[16 - bits as usize / 8..]);
    match (ty, value) {
        (Type::Unit, _) => {}
        (Type::Unsigned(bits), Value::Natural(value)) => number(*value, *bits),
        (Type::Signed(bits), Value::Natural(value)) => number(value ^ 1 << (bits - 1), *bits),
        (Type::Signed(bits), Value::Negative(value)) => number(value.cast_unsigned() ^ 1 << (bits - 1), *bits),
        (Type::Bool, Value::Bool(value)) => value.write(bytes),
        (Type::Char, Value::Char(value)) => value.write(bytes),
        (Type::String, Value::String(value)) => value.write(bytes),
        (Type::Bytes, Value::Bytes(value)) => value.write(bytes),
        (Type::Bytes, Value::List(items)) => {
            let mut text = Vec::new();
            items.iter().try_for_each(|item| write(item, &Type::Unsigned(8), &mut text))?;
            text.write(bytes);
        }
        (Type::Option(_), Value::None) => bytes.push(0),
        (Type::Option(ty), value) => {
            bytes.push(1);
            write(if let Value::Some(value) = value { value } else { value }, ty, bytes)?;
        }
        (Type::Tuple(types), Value::List(items)) => {
            items.iter().zip(types).try_for_each(|(item, ty)| write(item, ty, bytes))?;
        }
        (Type::Record(fields), _) => {
            let of = |name: &str| value.get(&name.into()).unwrap_or(&Value::None);
            fields.iter().try_for_each(|field| write(of(field.name), &field.ty, bytes))?;
        }
        (Type::Variant(cases), Value::String(name)) => {
            bytes.push(cases.iter().position(|(case, _)| case == name)?.try_into().ok()?);
        }
        _ => return None,
    }
    Some(())
}

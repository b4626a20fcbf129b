//! Builds the key of a row in an index on fields from the stored bytes and the described types, as a node does.

use crate::types::{Type, Value};
use crate::{Key, ToKey, described};

/// A field of an index, with the type that it has in the index key.
pub(crate) type Column<'a> = (&'static str, &'a Type);

/// Pairs the fields of an index with the parts of its key.
///
/// # Panics
/// Panics unless the key has a part for each field.
pub(crate) fn columns<'a>(index: &str, fields: &[&'static str], key: &'a Type) -> Vec<Column<'a>> {
    let names = fields.iter().copied();
    match key {
        _ if fields.len() == 1 => names.zip([key]).collect(),
        Type::Tuple(parts) if parts.len() == fields.len() => names.zip(parts).collect(),
        Type::Record(parts) if parts.len() == fields.len() => names.zip(parts.iter().map(|part| &part.ty)).collect(),
        _ => panic!("the index '{index}' has {} fields, so its key must be a tuple of as many", fields.len()),
    }
}

/// Returns the encoded index key of a row. The type of the row is slow to derive, and is used only for the default of
/// a field that the row lacks.
pub(crate) fn index_key<'a>(
    index: &str,
    columns: &[Column<'_>],
    (key_type, key): (&Type, &[u8]),
    (row_type, row): (impl Fn() -> &'a Type, &Value),
) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (field, ty) in columns {
        let value = if is_in_key(field) {
            read(key_type, &mut { key }).and_then(|key| Some(select(field, key_type, key)?.1))
        } else {
            stored(field, row).cloned().or_else(|| Some(select(field, row_type(), row.clone())?.1))
        };
        let written = value.and_then(|value| write(&value, ty, &mut bytes));
        written.unwrap_or_else(|| panic!("the field '{field}' of a row does not fit the key of the index '{index}'"));
    }
    bytes
}

/// Returns whether several rows may have this key in a unique index, because one of its fields is `None`.
pub(crate) fn is_exempt(columns: &[Column<'_>], mut index_key: &[u8]) -> bool {
    let Some(last) = columns.iter().rposition(|(_, ty)| matches!(ty, Type::Option(_))) else { return false };
    // The last option need not be decoded: `None` is a zero.
    columns[..last].iter().any(|(_, ty)| matches!(read(ty, &mut index_key), Some(Value::None)))
        || index_key.first() == Some(&0)
}

/// Returns whether the stored and the new value of a row have the same key in an index.
pub(super) fn has_same_key(fields: &[&str], old: &[u8], new: &[u8], rewritten_old: &dyn Fn() -> Vec<u8>) -> bool {
    let has_same_bytes = |field: &&str| {
        let [old, new] = [old, new].map(|row| described::simple_field(row.get(1..)?, field));
        (old.is_some() && old == new) || is_in_key(field)
    };
    if fields.iter().all(has_same_bytes) {
        return true;
    }

    // The old row may lack a field that has a default by now.
    let (old, new) = (decode(&rewritten_old()), decode(new));
    fields.iter().all(|field| is_in_key(field) || stored(field, &old) == stored(field, &new))
}

/// Decodes a row that a table has just encoded.
pub(crate) fn decode(row: &[u8]) -> Value {
    described::read(&row[1..]).unwrap_or_else(|error| panic!("a row cannot be indexed: {error}"))
}

pub(crate) fn is_in_key(field: &str) -> bool {
    field.split('.').next() == Some("$key")
}

/// Returns the names that lead from the key or the row to a field.
fn path(field: &str) -> impl Iterator<Item = &str> {
    let mut names = field.split('.').peekable();
    names.next_if(|first| ["$key", "$row"].contains(first));
    names
}

/// Returns a field of a row, unless it is left out.
fn stored<'a>(field: &str, row: &'a Value) -> Option<&'a Value> {
    path(field).try_fold(row, |value, name| value.get(&name.into()))
}

/// Follows the path of a field through the type and the value of the key or the row, and fills in defaults.
pub(crate) fn select<'a>(field: &str, ty: &'a Type, value: Value) -> Option<(&'a Type, Value)> {
    path(field).try_fold((ty, value), |(ty, value), name| match ty {
        Type::Record(fields) => {
            let field = fields.iter().find(|field| field.name == name)?;
            let default = || described::read(field.default.as_ref()?).ok();
            Some((&field.ty, value.get(&name.into()).cloned().or_else(default).unwrap_or(Value::None)))
        }
        Type::Tuple(types) if is_in_key(field) => {
            let position: usize = name.parse().ok()?;
            let item = if let Value::List(items) = &value { items.get(position).cloned() } else { None };
            Some((types.get(position)?, item.unwrap_or(Value::None)))
        }
        _ => None,
    })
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

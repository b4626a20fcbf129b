//! Checks that an index on fields matches its table, as a node does.

use crate::description::schema::TableSchema;
use crate::index::fields::{columns, is_in_key, select};
use crate::types::{Type, Value};

/// Panics if a field does not exist, or the key of the index cannot hold it.
pub(super) fn check(table: &TableSchema, index: &str, fields: &[&'static str], key: &Type) {
    for (field, ty) in columns(index, fields, key) {
        let whole = if is_in_key(field) { &table.key } else { &table.row };
        let found = select(field, whole, Value::None).map(|(found, _)| found);
        let found = found.unwrap_or_else(|| panic!("the index '{index}' is on '{field}', which is no described field"));
        let fits = if is_in_key(field) { ty == found && is_known(&table.key) } else { holds(ty, found) };
        assert!(fits, "the index '{index}' has {ty:?} for the field '{field}', which is {found:?}");
    }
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

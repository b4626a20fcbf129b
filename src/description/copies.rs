//! Decides whether the copies of a table stay right when its types change. Replicas act on this, so another answer
//! needs a feature level.

use super::compare::keeps_keys;
use super::{Case, DataType, Field, Table, json};

impl Table {
    /// Whether every row that this table can have is exported unchanged as a row of `new`.
    pub(crate) fn exports_like(&self, new: &Self) -> bool {
        self.version == new.version && keeps_keys(&self.key, &new.key) && keeps_json(&self.row, &new.row)
    }
}

/// Whether [`json`] converts a stored value of the old type alike under both types.
fn keeps_json(old: &DataType, new: &DataType) -> bool {
    match (old, new) {
        _ if old == new => true,
        // An option wraps a value that can be null in an array.
        (DataType::Option(old), DataType::Option(new)) => {
            old.is_nullable() == new.is_nullable() && keeps_json(old, new)
        }
        (_, DataType::Option(new)) => !new.is_nullable() && keeps_json(old, new),
        // Bytes are in base64, unlike other lists.
        _ if old.is_bytes() || new.is_bytes() => old.is_bytes() && new.is_bytes(),
        (DataType::List(old), DataType::List(new)) => keeps_json(old, new),
        (DataType::Tuple(old), DataType::Tuple(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| keeps_json(old, new))
        }
        (DataType::Map(old_key, old), DataType::Map(new_key, new)) => {
            let is_object = |key: &DataType| *key == DataType::String;
            is_object(old_key) == is_object(new_key) && keeps_json(old_key, new_key) && keeps_json(old, new)
        }
        // Even an optional field shows in each row, as null.
        (DataType::Record(old), DataType::Record(new)) => {
            old.len() == new.len() && old.iter().all(|old| new.iter().any(|new| keeps_field(old, new)))
        }
        (DataType::Variant(old), DataType::Variant(new)) => {
            old.iter().all(|old| new.iter().any(|new| keeps_case(old, new)))
        }
        _ => old.integer().is_some() && new.integer().is_some(),
    }
}

fn keeps_field(old: &Field, new: &Field) -> bool {
    let fallback = |field: &Field| json::decode(field.fallback()?, &field.ty).ok();
    old.name == new.name && keeps_json(&old.ty, &new.ty) && (old.fallback().is_none() || fallback(old) == fallback(new))
}

fn keeps_case(old: &Case, new: &Case) -> bool {
    match (&old.ty, &new.ty) {
        (Some(old_type), Some(new_type)) => old.name == new.name && keeps_json(old_type, new_type),
        _ => old == new,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_verdict_on_two_types_agrees_with_the_export_of_a_value() {
        let record = |fields: Value| json!({ "record": fields });
        let count = |ty| json!({ "name": "count", "type": ty });
        let note = json!({ "name": "note", "type": { "option": "string" } });
        let cases = [
            (json!("u8"), json!("s64"), json!(7), true),
            (json!("string"), json!({ "option": "string" }), json!("a"), true),
            (json!({ "list": "u8" }), json!({ "option": "bytes" }), json!("AQI="), true),
            (json!({ "tuple": ["u8", "bool"] }), json!({ "tuple": ["u16", "bool"] }), json!([1, true]), true),
            (json!({ "map": ["u8", "u8"] }), json!({ "map": ["u16", "u16"] }), json!([[1, 2]]), true),
            (
                json!({ "variant": [count("u8")] }),
                json!({ "variant": [note, count("u16")] }),
                json!({ "count": 1 }),
                true,
            ),
            (record(json!([count("u8"), note])), record(json!([note, count("u16")])), json!({ "count": 1 }), true),
            (record(json!([count("u8")])), record(json!([count("u8"), note])), json!({ "count": 1 }), false),
            (record(json!([count("u8"), note])), record(json!([count("u8")])), json!({ "count": 1 }), false),
            (json!("f32"), json!("f64"), json!(0.1), false),
            (json!({ "list": "u8" }), json!({ "list": "u16" }), json!("AQI="), false),
            (json!({ "option": "u8" }), json!({ "option": { "option": "u8" } }), json!(1), false),
            (
                json!({ "map": ["string", "u8"] }),
                json!({ "map": [{ "option": "string" }, "u8"] }),
                json!({ "a": 1 }),
                false,
            ),
        ];
        for (old, new, value, is_kept) in cases {
            let [old, new] = [old, new].map(|ty| serde_json::from_value::<DataType>(ty).unwrap());
            let stored = json::encode(&value, &old, Vec::new()).unwrap();
            let [before, after] = [&old, &new].map(|ty| json::decode(&stored, ty).unwrap());
            assert_eq!([keeps_json(&old, &new), before == after], [is_kept; 2], "{old} to {new}: {before}, {after}");
        }
    }
}

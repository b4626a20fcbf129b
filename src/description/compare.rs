//! Compares the types of two versions of a service: can the new one read what the old one has stored?

use super::{Case, DataType, Field, json};

/// A difference between two types, in words that begin with its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Stored data reads as before.
    Safe(String),
    /// The field at this path is gone, and its values would be lost. `successor` is a new field of the same type.
    Removed { path: String, successor: Option<String> },
    /// Stored data would be unreadable, or read as something else.
    Unsafe(String),
}

/// Compares the types of rows, or of the data of timers. `path` is the name of the table or the kind of timer.
pub(crate) fn compare_rows(old: &DataType, new: &DataType, path: &str) -> Vec<Change> {
    let within = |old, new| compare_rows(old, new, path);
    let becomes = || format!("{path} changes from {old} to {new}");
    match (old, new) {
        _ if old == new => Vec::new(),
        (DataType::Option(old), DataType::Option(new)) | (DataType::List(old), DataType::List(new)) => within(old, new),
        // A stored value of type `any` could be an option already.
        (_, DataType::Option(new)) if *old != DataType::Any => {
            [vec![Change::Safe(format!("{path} becomes optional"))], within(old, new)].concat()
        }
        (DataType::Tuple(old), DataType::Tuple(new)) if old.len() == new.len() => {
            old.iter().zip(new).flat_map(|(old, new)| within(old, new)).collect()
        }
        (DataType::Map(old_key, old), DataType::Map(new_key, new)) => {
            [within(old_key, new_key), within(old, new)].concat()
        }
        (DataType::Record(old), DataType::Record(new)) => compare_fields(old, new, path),
        (DataType::Variant(old), DataType::Variant(new)) => compare_cases(old, new, path),
        (DataType::F32, DataType::F64) => vec![Change::Safe(becomes())],
        (_, DataType::Bytes) if old.is_bytes() => vec![Change::Safe(becomes())],
        _ => match old.integer().zip(new.integer()) {
            Some((old, new)) if new.min() <= old.min() && old.max() <= new.max() => vec![Change::Safe(becomes())],
            _ => vec![Change::Unsafe(becomes())],
        },
    }
}

fn compare_fields(old: &[Field], new: &[Field], path: &str) -> Vec<Change> {
    let find = |fields: &[Field], name: &str| fields.iter().position(|field| field.name == name);
    let added: Vec<_> = new.iter().filter(|field| find(old, &field.name).is_none()).collect();
    let mut changes = Vec::new();
    for field in old {
        let path = format!("{path}.{}", field.name);
        let Some(kept) = find(new, &field.name).map(|at| &new[at]) else {
            let successor = added.iter().find(|new| new.ty == field.ty).map(|new| new.name.clone());
            changes.push(Change::Removed { path, successor });
            continue;
        };
        changes.extend(compare_rows(&field.ty, &kept.ty, &path));
        // Both as the new type, in which a widened value looks the same.
        let fallback = |field: &Field| field.fallback().and_then(|value| json::decode(value, &kept.ty).ok());
        match (fallback(field), fallback(kept)) {
            (Some(old), Some(new)) if old != new => {
                changes.push(Change::Unsafe(format!("the default of {path} changes from {old} to {new}")));
            }
            (Some(_), None) => changes.push(Change::Unsafe(format!("{path} becomes required"))),
            _ => {}
        }
    }
    changes.extend(added.into_iter().map(|field| {
        match field.fallback().and_then(|value| json::decode(value, &field.ty).ok()) {
            Some(value) => Change::Safe(format!("{path}.{} is new, and is {value} in stored data", field.name)),
            None => Change::Unsafe(format!("{path}.{} is new, but is neither optional nor has a default", field.name)),
        }
    }));
    changes
}

fn compare_cases(old: &[Case], new: &[Case], path: &str) -> Vec<Change> {
    let mut changes = Vec::new();
    for Case { name, ty } in old {
        match (ty, new.iter().find(|case| case.name == *name).map(|case| &case.ty)) {
            (_, None) => changes.push(Change::Unsafe(format!("{path} loses the case {name}"))),
            (Some(old), Some(Some(new))) => changes.extend(compare_rows(old, new, &format!("{path}.{name}"))),
            (None, Some(None)) => {}
            (None, Some(Some(_))) => changes.push(Change::Unsafe(format!("the case {path}.{name} gains a value"))),
            (Some(_), Some(None)) => changes.push(Change::Unsafe(format!("the case {path}.{name} loses its value"))),
        }
    }
    let added = new.iter().filter(|case| !old.iter().any(|old| old.name == case.name));
    changes.extend(added.map(|case| Change::Safe(format!("{path} gains the case {}", case.name))));
    changes
}

/// Whether every key of the old type is the same key of the new one. Keys are stored by position and width, so only a
/// case can be added, at the end.
pub(crate) fn keeps_keys(old: &DataType, new: &DataType) -> bool {
    match (old, new) {
        (DataType::Variant(old), DataType::Variant(new)) => new.starts_with(old),
        (DataType::Option(old), DataType::Option(new)) => keeps_keys(old, new),
        _ => match old.parts().zip(new.parts()) {
            Some((old, new)) => {
                old.len() == new.len()
                    && old.iter().zip(new).all(|(old, new)| old.0 == new.0 && keeps_keys(old.1, new.1))
            }
            None => old == new,
        },
    }
}

/// Writes a type of keys with the types of its fields, since those can be all that differs.
pub(crate) fn show_key_type(ty: &DataType) -> String {
    let DataType::Record(fields) = ty else { return ty.to_string() };
    let fields: Vec<_> = fields.iter().map(|field| format!("{}: {}", field.name, show_key_type(&field.ty))).collect();
    format!("{{{}}}", fields.join(", "))
}

//! Compares the values that two builds of a service have stored.
//!
//! The type decides what a part means. Only the field of a record can belong to one build alone, and only the entries
//! of a map have no order.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::{DataType, Field, json};

/// How far two builds agree. The worse result is the greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Agreement {
    Same,
    /// The same, apart from a field or a table that only one build has.
    Partial,
    /// With the path of a part that differs, such as `.lines[2].count`. It is empty for the whole.
    Different(String),
}

impl Agreement {
    pub(crate) const DIFFERENT: Self = Self::Different(String::new());

    /// Compares two encoded values of the new build's type `ty`. The `expected` one comes from a value of the type
    /// `former`, perhaps by a conversion.
    pub(crate) fn of_values(expected: &[u8], actual: &[u8], former: &DataType, ty: &DataType) -> Self {
        match (json::decode(expected, ty), json::decode(actual, ty)) {
            (Ok(expected), Ok(actual)) => compare(&expected, &actual, former, ty),
            _ => Self::same_if(expected == actual),
        }
    }

    pub(crate) fn same_if(is_same: bool) -> Self {
        if is_same { Self::Same } else { Self::DIFFERENT }
    }

    pub(crate) fn is_different(&self) -> bool {
        matches!(self, Self::Different(_))
    }

    /// Puts a step in front of the path of a difference.
    pub(crate) fn within(self, step: impl std::fmt::Display) -> Self {
        match self {
            Self::Different(path) => Self::Different(format!("{step}{path}")),
            other => other,
        }
    }
}

/// Where `former` has another shape than `ty`, a conversion has made the whole value, so all of it must be equal.
fn compare(expected: &Json, actual: &Json, former: &DataType, ty: &DataType) -> Agreement {
    if expected == actual {
        return Agreement::Same;
    }
    if let DataType::Option(former) = former {
        return compare(expected, actual, former, ty);
    }
    let former_child = |at: usize| former.children().get(at).copied().unwrap_or(&DataType::Any);

    match (ty, expected, actual) {
        (_, Json::Null, _) | (_, _, Json::Null) => Agreement::DIFFERENT,
        (DataType::Option(inner), ..) if inner.is_nullable() => compare(&expected[0], &actual[0], former, inner),
        (DataType::Option(inner), ..) => compare(expected, actual, former, inner),
        (DataType::List(item), Json::Array(expected), Json::Array(actual)) => {
            let former = former_child(0);
            compare_elements(expected, actual, |_| (former, item))
        }
        (DataType::Tuple(types), Json::Array(expected), Json::Array(actual)) if expected.len() == types.len() => {
            compare_elements(expected, actual, |at| (former_child(at), &types[at]))
        }
        (DataType::Map(_, value), ..) => compare_entries(expected, actual, former_child(1), value),
        (DataType::Record(fields), Json::Object(_), Json::Object(_)) => {
            compare_fields(expected, actual, former, fields)
        }
        (DataType::Variant(_), Json::Object(case), Json::Object(other)) if case.keys().eq(other.keys()) => {
            worst(case.iter().map(|(name, value)| {
                compare(value, &other[name], case_type(former, name), case_type(ty, name))
                    .within(format_args!(".{name}"))
            }))
        }
        _ => Agreement::DIFFERENT,
    }
}

/// `types` gives the former and the new type of the element at a position.
fn compare_elements<'a>(
    expected: &[Json],
    actual: &[Json],
    types: impl Fn(usize) -> (&'a DataType, &'a DataType),
) -> Agreement {
    if expected.len() != actual.len() {
        return Agreement::DIFFERENT;
    }
    worst(expected.iter().zip(actual).enumerate().map(|(at, (expected, actual))| {
        let (former, ty) = types(at);
        compare(expected, actual, former, ty).within(format_args!("[{at}]"))
    }))
}

fn compare_entries(expected: &Json, actual: &Json, former: &DataType, ty: &DataType) -> Agreement {
    let Some((expected, actual)) = entries(expected).zip(entries(actual)) else { return Agreement::DIFFERENT };
    let added = actual.keys().filter(|key| !expected.contains_key(*key));
    worst(expected.keys().chain(added).map(|key| {
        let values = expected.get(key).zip(actual.get(key));
        let agreement = values.map_or(Agreement::DIFFERENT, |(expected, actual)| compare(expected, actual, former, ty));
        agreement.within(format_args!("[{key}]"))
    }))
}

/// The values of a map by their keys in JSON. `None` if it is not a map.
fn entries(map: &Json) -> Option<BTreeMap<String, &Json>> {
    match map {
        Json::Object(map) => Some(map.iter().map(|(key, value)| (Json::from(&**key).to_string(), value)).collect()),
        Json::Array(pairs) => pairs.iter().map(|pair| Some((pair.get(0)?.to_string(), pair.get(1)?))).collect(),
        _ => None,
    }
}

fn compare_fields(expected: &Json, actual: &Json, former: &DataType, fields: &[Field]) -> Agreement {
    let former = if let DataType::Record(former) = former { &former[..] } else { fields };
    let has_lost_field = former.iter().any(|old| fields.iter().all(|new| new.name != old.name));

    worst(fields.iter().map(|field| {
        let name = &field.name;
        let old = former.iter().find(|old| old.name == *name);
        let agreement = compare(&expected[name], &actual[name], &old.unwrap_or(field).ty, &field.ty);

        // A conversion can only guess a new field, unless it has derived it from one that is gone.
        let default = || json::decode(field.fallback()?, &field.ty).ok();
        let is_guessed = old.is_none() && (!has_lost_field || default().as_ref() == expected.get(name));
        if is_guessed { agreement.min(Agreement::Partial) } else { agreement.within(format_args!(".{name}")) }
    }))
}

fn case_type<'a>(variant: &'a DataType, name: &str) -> &'a DataType {
    let DataType::Variant(cases) = variant else { return &DataType::Any };
    cases.iter().find(|case| case.name == name).and_then(|case| case.ty.as_ref()).unwrap_or(&DataType::Any)
}

/// Of several differences, it returns the first.
fn worst(parts: impl Iterator<Item = Agreement>) -> Agreement {
    let mut worst = Agreement::Same;
    for part in parts {
        if part.is_different() {
            return part;
        }
        worst = worst.max(part);
    }
    worst
}

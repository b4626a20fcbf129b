//! Compares what two builds have written for the same entry.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::{Effect, HistoryError, ItemId};
use crate::component::Moment;
use crate::service::{View, is_of_indexes};

/// The worse result is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    Same,
    /// The same, apart from a field or a table that only one build has.
    PartlyCompared,
    Different,
}

/// Whether the writes are identical. That is the common case, and needs no views.
pub(super) fn has_same_bytes(old: &Effect, new: &Effect) -> bool {
    // The host's indexes follow from the rows. A service's last key is a digest of all other writes, including timers.
    let [old_keys, new_keys] =
        [old, new].map(|it| it.applied.changed.iter().filter(|key| it.interface.is_none() || !is_of_indexes(key)));
    old_keys.eq(new_keys)
}

pub(super) fn compare_items(old: &Effect, new: &Effect) -> Result<Writes, HistoryError> {
    let (Some((_, old_state)), Some((_, new_state))) = (&old.views, &new.views) else { return Ok(Writes::Different) };
    // The same row can have other bytes in the new build.
    let written: BTreeSet<_> = old.written().chain(new.written()).collect();
    written.iter().try_fold(Writes::Same, |worst, id| Ok(worst.max(compare_item(id, old_state, new_state, new.at)?)))
}

fn compare_item(id: &ItemId, old_state: &View, new_state: &View, at: Moment) -> Result<Writes, HistoryError> {
    let (old, new) = (id.read(old_state)?, id.read(new_state)?);
    let (Some(old_schema), Some(new_schema)) = (old_state.description(), new_state.description()) else {
        return Ok(if old == new { Writes::Same } else { Writes::Different });
    };
    let is_in_one_build = |key| old_schema.table_of(key).is_some() != new_schema.table_of(key).is_some();
    Ok(match (old, new) {
        (None, None) => Writes::Same,
        _ if matches!(id, ItemId::Key(key) if is_in_one_build(key)) => Writes::PartlyCompared,
        (Some(old), Some(new)) => {
            let Ok(converted) = new_state.convert(at, &old) else { return Ok(Writes::Different) };
            let (old, new) = (old_schema.item_to_json(&old), new_schema.item_to_json(&new));
            let converted = converted.map(|item| new_schema.item_to_json(&item));
            let has_same_lifetime = ["expires_ms", "session"].iter().all(|name| old[name] == new[name]);
            if has_same_lifetime { compare(&old, converted.as_ref().unwrap_or(&old), &new) } else { Writes::Different }
        }
        _ => Writes::Different,
    })
}

/// Compares a value with the `expected` one, which is the `old` build's after a conversion. That can only guess the
/// fields that the old build does not have.
fn compare(old: &Json, expected: &Json, new: &Json) -> Writes {
    let parts: Vec<_> = match (expected, new) {
        _ if expected == new => return Writes::Same,
        (Json::Object(known), Json::Object(new)) if new.keys().any(|name| known.contains_key(name)) => {
            let old = if new.keys().any(|name| old.get(name).is_some()) { old } else { expected };
            let field = |(name, new): (&String, &Json)| match old.get(name) {
                Some(old) => compare(old, &expected[name], new),
                None if expected[name] == *new => Writes::Same,
                None => Writes::PartlyCompared,
            };
            new.iter().map(field).collect()
        }
        (Json::Array(expected), Json::Array(new)) if expected.len() == new.len() => {
            expected.iter().zip(new).enumerate().map(|(at, (expected, new))| compare(&old[at], expected, new)).collect()
        }
        _ => return Writes::Different,
    };
    parts.into_iter().max().unwrap_or(Writes::Same)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_that_only_one_build_has_is_no_difference() {
        let old = json!({ "total": 3, "lines": [{ "count": 1 }], "state": { "paid": 7 } });
        let with = |name: &str, value| {
            let mut new = old.clone();
            new[name] = value;
            compare(&old, &old, &new)
        };
        assert_eq!(with("note", Json::Null), Writes::Same);
        assert_eq!(with("note", json!("new")), Writes::PartlyCompared);
        assert_eq!(with("lines", json!([{ "count": 1, "unit": "kg" }])), Writes::PartlyCompared);
        let others = [with("total", json!(4)), with("lines", json!([])), with("state", json!({ "refunded": 7 }))];
        assert_eq!(others, [Writes::Different; 3]);
    }

    #[test]
    fn a_converted_row_must_equal_the_new_one_except_in_fields_that_the_conversion_guesses() {
        let (old, converted) = (json!({ "total": 3 }), json!({ "total": 300, "made": 0 }));
        let with = |total: u64, made: u64| compare(&old, &converted, &json!({ "total": total, "made": made }));
        assert_eq!([with(300, 0), with(300, 9), with(3, 0)], [Writes::Same, Writes::PartlyCompared, Writes::Different]);
        assert_eq!(compare(&json!(3), &json!({ "cents": 300 }), &json!({ "cents": 301 })), Writes::Different);
    }
}

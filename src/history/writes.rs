//! Compares what two builds have written for the same entry.

use serde_json::Value as Json;

use super::{Change, Effect, HistoryError};
use crate::description::Description;
use crate::service::is_of_indexes;

/// The worse result is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    Same,
    /// The same rows were written, in a table that a migration converts. Their contents are not comparable.
    SameKeys,
    Different,
}

pub(super) fn compare_writes(old: &Effect, new: &Effect) -> Result<Writes, HistoryError> {
    // The host's indexes follow from the rows. A service's last key is a digest of all other writes, including timers.
    let [old_keys, new_keys] =
        [old, new].map(|it| it.applied.changed.iter().filter(|key| it.views.is_none() || !is_of_indexes(key)));
    if old_keys.eq(new_keys) {
        return Ok(Writes::Same);
    }
    let [Some(old_schema), Some(new_schema)] = [old, new].map(|it| it.views.as_ref()?.1.description()) else {
        return Ok(Writes::Different);
    };
    let is_stored_alike = |key: &[u8]| {
        let [old, new] = [old_schema, new_schema]
            .map(|it| it.table_of(key).map(|(it, _)| (it.version, &it.row, &it.computed_indexes)));
        old == new
    };
    if old.keys().into_iter().chain(new.keys()).all(is_stored_alike) {
        return Ok(Writes::Different);
    }
    // The same row has other bytes in the new build, so the digests cannot be equal. A table that only one build has is
    // left out.
    let is_in_both = |key: &[u8]| old_schema.table_of(key).is_some() == new_schema.table_of(key).is_some();
    let [old, new] = [old.changes(&is_in_both)?, new.changes(&is_in_both)?];
    if old.iter().map(|change| &change.key).ne(new.iter().map(|change| &change.key)) {
        return Ok(Writes::Different);
    }
    let rows = old.iter().zip(&new).map(|(old, new)| compare_rows((old_schema, old), (new_schema, new)));
    Ok(rows.max().unwrap_or(Writes::Same))
}

fn compare_rows(old: (&Description, &Change), new: (&Description, &Change)) -> Writes {
    let [old, new] = [old, new].map(|(schema, change)| {
        Some((
            schema.table_of(&change.key).map(|(table, _)| table.version),
            schema.item_to_json(change.after.as_ref()?),
        ))
    });
    match (old, new) {
        (None, None) => Writes::Same,
        (Some((_, old)), Some((_, new))) if ["expires_ms", "session"].iter().any(|it| old[it] != new[it]) => {
            Writes::Different
        }
        (Some((old_version, _)), Some((new_version, _))) if old_version != new_version => Writes::SameKeys,
        (Some((_, old)), Some((_, new))) if agree(&old, &new) => Writes::Same,
        _ => Writes::Different,
    }
}

/// Whether two values are equal, apart from fields that only one of them has.
fn agree(old: &Json, new: &Json) -> bool {
    match (old, new) {
        (Json::Object(old), Json::Object(new)) => {
            let shared: Vec<_> = old.iter().filter_map(|(name, old)| Some((old, new.get(name)?))).collect();
            (!shared.is_empty() || old.is_empty() || new.is_empty()) && shared.iter().all(|(old, new)| agree(old, new))
        }
        (Json::Array(old), Json::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| agree(old, new))
        }
        _ => old == new,
    }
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
            agree(&old, &new)
        };
        assert!(with("note", json!("new")) && with("lines", json!([{ "count": 1, "unit": "kg" }])));
        assert!(!with("total", json!(4)) && !with("lines", json!([])) && !with("state", json!({ "refunded": 7 })));
    }
}

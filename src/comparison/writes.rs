//! Compares what two builds have written for the same entry.

use std::collections::BTreeSet;

use super::{Effect, ItemId};
use crate::component::Moment;
use crate::description::Agreement;
use crate::protocol::{DataItem, Lifetime};
use crate::service::{StoreError, View, is_of_indexes};

/// Whether the writes are identical. That is the common case, and needs no views.
pub(super) fn has_same_bytes(old: &Effect, new: &Effect) -> bool {
    // The host's indexes follow from the rows. A service's last key is a digest of all other writes, including timers.
    let [old_keys, new_keys] =
        [old, new].map(|it| it.applied.changed.iter().filter(|key| it.interface.is_none() || !is_of_indexes(key)));
    old_keys.eq(new_keys)
}

/// Compares each item that either service has written, except those that are `skipped`, and also returns the first that
/// differs. A backend only reports keys.
pub(super) fn compare_items(
    old: &Effect,
    new: &Effect,
    skipped: &BTreeSet<ItemId>,
) -> Result<(Agreement, Option<ItemId>), StoreError> {
    let [old_ids, new_ids] =
        [old, new].map(|effect| effect.written().filter(|id| !skipped.contains(id)).collect::<BTreeSet<_>>());
    let (Some((_, old_state)), Some((_, new_state))) = (&old.views, &new.views) else {
        return Ok((Agreement::same_if(old_ids == new_ids), None));
    };

    let mut worst = Agreement::Same;
    for id in old_ids.union(&new_ids) {
        let old_item = Stored::read(id, old_state, old_ids.contains(id), new.at)?;
        let new_item = Stored::read(id, new_state, new_ids.contains(id), new.at)?;
        worst = worst.max(match id {
            ItemId::Key(key) => compare_key(key, &old_item, &new_item, new.at),
            ItemId::Timer(name) => compare_timer(name, &old_item, &new_item),
        });
        if worst.is_different() {
            return Ok((worst, Some(id.clone())));
        }
    }
    Ok((worst, None))
}

/// An item in one build, after the entry.
struct Stored<'a> {
    state: &'a View,
    item: Option<DataItem>,
    is_written: bool,
}

impl<'a> Stored<'a> {
    /// An expired key counts as absent. Those are deleted in batches, whose ends depend on the build's indexes.
    fn read(id: &ItemId, state: &'a View, is_written: bool, at: Moment) -> Result<Self, StoreError> {
        let item = id.read(state)?.filter(|item| match item {
            DataItem::Key { lifetime: Some(Lifetime::Until(end_ms)), .. } => *end_ms > at.time_ms,
            _ => true,
        });
        Ok(Self { state, item, is_written })
    }

    /// Whether the build has nothing to do with a key that it does not declare, as opposed to using it as a raw key.
    fn is_unrelated(&self) -> bool {
        self.state.description().is_some() && self.item.is_none() && !self.is_written
    }
}

fn compare_key(key: &[u8], old: &Stored<'_>, new: &Stored<'_>, at: Moment) -> Agreement {
    let descriptions = [old.state.description(), new.state.description()];
    if old.item == new.item || descriptions.iter().flatten().any(|it| it.is_computed_entry(key)) {
        return Agreement::Same;
    }
    let (former, table) = match descriptions.map(|it| Some(it?.table_of(key)?.0)) {
        [None, Some(_)] if old.is_unrelated() => return Agreement::Partial,
        [Some(_), None] if new.is_unrelated() => return Agreement::Partial,
        [Some(former), Some(table)] => (former, table),
        _ => return Agreement::DIFFERENT,
    };

    let Some(Ok(converted)) = old.item.as_ref().map(|item| new.state.convert(at, item)) else {
        return Agreement::DIFFERENT;
    };
    let (
        Some(DataItem::Key { value: expected, lifetime: expected_lifetime, .. }),
        Some(DataItem::Key { value, lifetime, .. }),
    ) = (converted.as_ref().or(old.item.as_ref()), &new.item)
    else {
        return Agreement::DIFFERENT;
    };
    if lifetime != expected_lifetime {
        return Agreement::DIFFERENT.within("lifetime");
    }
    match [expected, value].map(|row| row.strip_prefix(&[table.version])) {
        [Some(expected), Some(row)] => Agreement::of_values(expected, row, &former.row, &table.row).within("row"),
        _ => Agreement::DIFFERENT,
    }
}

fn compare_timer(name: &str, old: &Stored<'_>, new: &Stored<'_>) -> Agreement {
    let (Some(DataItem::Timer { at_ms: expected_ms, data: expected, .. }), Some(DataItem::Timer { at_ms, data, .. })) =
        (&old.item, &new.item)
    else {
        return Agreement::same_if(old.item == new.item);
    };
    if at_ms != expected_ms {
        return Agreement::DIFFERENT.within("at_ms");
    }
    let agreement = match [old.state, new.state].map(|state| state.description()?.timer_kind(name)) {
        [Some(former), Some(kind)] => Agreement::of_values(expected, data, &former.data, &kind.data),
        _ => Agreement::same_if(expected == data),
    };
    agreement.within("data")
}

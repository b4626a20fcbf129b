//! Finds the imported rows that would violate a unique index once all are written.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::component::Key;
use crate::description::{StoredRow, split_name};
use crate::protocol::{DataItem, ImportItem, SkipCause};
use crate::service::StoreError;
use crate::service::call::overlay::Overlay;
use crate::service::data::indexes::RowRef;

pub(super) struct Conflicts {
    /// The positions of the rows that cannot be written.
    pub(super) blocked: BTreeMap<usize, SkipCause>,
    /// The stored rows that yield a unique key to another row. They must leave the index before that one enters it.
    pub(super) yielding: Vec<Key>,
}

pub(super) fn find(
    overlay: &mut Overlay,
    items: &BTreeMap<usize, ImportItem>,
    now_ms: u64,
) -> Result<Conflicts, StoreError> {
    let catalog = overlay.catalog();
    let mut blocked = BTreeMap::new();
    let mut positions = BTreeMap::new();
    // The first imported row with each unique key.
    let mut claims = BTreeMap::<_, &Key>::new();
    // For each stored row, the imported ones that need one of its unique keys.
    let mut waiting = BTreeMap::<Key, Vec<_>>::new();

    for (&position, ImportItem { item, .. }) in items {
        let DataItem::Key { key: store_key, value, .. } = item else { continue };
        let Some((Ok(table), key)) = split_name(store_key).map(|(name, key)| (str::from_utf8(name), key)) else {
            continue;
        };
        let mut indexes = catalog.ready_of(table).iter().filter(|index| index.layout.is_unique).peekable();
        // The write refuses a row that has no key in an index.
        let Some(row) = indexes.peek().and_then(|_| StoredRow::decode(key, value).ok()) else { continue };
        positions.insert(store_key, position);

        for index in indexes {
            let Ok((index_key, true)) = index.layout.key_of(&row) else { continue };
            let name = &index.layout.name;
            if let Some(holder) = overlay.other_row(index, &index_key, RowRef { table, key }, now_ms)? {
                let holder = RowRef { table, key: &holder }.store_key();
                waiting.entry(holder.into()).or_default().push((position, store_key, name));
            }
            match claims.entry((index.id, index_key)) {
                Entry::Vacant(claim) => {
                    claim.insert(store_key);
                }
                Entry::Occupied(claim) => {
                    blocked
                        .insert(position, SkipCause::Duplicate { index: name.clone(), other: Key::clone(claim.get()) });
                }
            }
        }
    }

    // A blocked row keeps its stored keys, and so blocks those that wait for them.
    let stays = |holder: &&Key| positions.get(holder).is_none_or(|position| blocked.contains_key(position));
    let mut staying: Vec<_> = waiting.keys().filter(stays).cloned().collect();
    while let Some(holder) = staying.pop() {
        for (position, key, index) in waiting.remove(&holder).unwrap_or_default() {
            blocked.entry(position).or_insert_with(|| SkipCause::Taken { index: index.clone(), other: holder.clone() });
            staying.push(key.clone());
        }
    }
    Ok(Conflicts { blocked, yielding: waiting.into_keys().collect() })
}

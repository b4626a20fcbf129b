//! Finds the keys and timers that a description does not cover.

use crate::component::Key;
use crate::description::Description;
use crate::service::call::reads;
use crate::service::state::layout::{self, DATA, TIMER};
use crate::service::{KeyRange, Order, State, StoreError};

/// Maximum number of groups that are listed. Raw keys can each be a group of their own.
const MAX_GROUPS: usize = 10_000;

/// Keys or timers whose names begin alike: a table, a computed index, or a kind of timer.
pub(in crate::service) struct Group {
    pub(in crate::service) name: String,
    /// Its keys of the component, or its names of timers.
    pub(in crate::service) range: KeyRange,
    /// Whether its first key has no value, like an entry of an index.
    pub(super) has_empty_values: bool,
}

/// Groups the keys of the component (`DATA`) by what precedes a zero byte, or the timers (`TIMER`) by what precedes a
/// slash. Each group takes one seek.
pub(in crate::service) fn groups(state: &State, kind: u8) -> Result<Vec<Group>, StoreError> {
    let separator = if kind == TIMER { b'/' } else { 0 };
    let mut groups = Vec::new();
    let mut rest = Some(Key::new());
    while let Some(start) = rest.take().filter(|_| groups.len() < MAX_GROUPS) {
        let range = layout::inside(kind, &KeyRange { start, end: None });
        let Some((key, value)) = state.entries(&range, Order::Ascending).expecting(1).next().transpose()? else {
            break;
        };

        let key = key.slice(1..);
        let (name, range) = match key.iter().position(|byte| *byte == separator) {
            Some(end) => (&key[..end], layout::all(key.slice(..=end))),
            None => (&key[..], KeyRange { start: key.clone(), end: Some(reads::after(&key)) }),
        };
        rest.clone_from(&range.end);
        groups.push(Group {
            name: String::from_utf8_lossy(name).into_owned(),
            range,
            has_empty_values: value.is_empty(),
        });
    }
    Ok(groups)
}

/// The keys that belong to none of the new tables and computed indexes. A service with raw keys keeps them, unless the
/// old description says what they were.
pub(super) fn keys(state: &State, old: Option<&Description>, new: &Description) -> Result<Vec<Group>, StoreError> {
    let names = |description: &Description| -> Vec<String> {
        let tables = description.tables.iter().map(|table| table.name.clone());
        tables.chain(description.computed_indexes().map(|index| index.name.clone())).collect()
    };
    let mut former = old.map(names).unwrap_or_default();
    if new.raw && old.is_none() {
        // The SDK has kept this index so far.
        for index in new.tables.iter().flat_map(|table| &table.indexes) {
            former.extend(group(state, DATA, &index.name)?.filter(|it| it.has_empty_values).map(|it| it.name));
        }
    }
    find(state, DATA, former, &names(new), new.raw)
}

/// Like [`keys`], for timers.
pub(super) fn timers(state: &State, old: Option<&Description>, new: &Description) -> Result<Vec<Group>, StoreError> {
    let names = |description: &Description| description.timers.iter().map(|kind| kind.name.clone()).collect::<Vec<_>>();
    find(state, TIMER, old.map(names).unwrap_or_default(), &names(new), new.raw)
}

fn find(state: &State, kind: u8, old: Vec<String>, new: &[String], is_raw: bool) -> Result<Vec<Group>, StoreError> {
    if is_raw {
        let gone = old.iter().filter(|name| !new.contains(name));
        return gone.filter_map(|name| group(state, kind, name).transpose()).collect();
    }
    let is_declared = |group: &Group| new.contains(&group.name) && group.range.start.len() > group.name.len();
    Ok(groups(state, kind)?.into_iter().filter(|group| !is_declared(group)).collect())
}

/// The group of this name, unless it is empty.
pub(super) fn group(state: &State, kind: u8, name: &str) -> Result<Option<Group>, StoreError> {
    let range = layout::all([name.as_bytes(), if kind == TIMER { b"/" } else { b"\0" }].concat().into());
    let first = state.entries(&layout::inside(kind, &range), Order::Ascending).expecting(1).next().transpose()?;
    Ok(first.map(|(_, value)| Group { name: name.to_owned(), range, has_empty_values: value.is_empty() }))
}

pub(in crate::service) fn has_rows(state: &State, table: &str) -> Result<bool, StoreError> {
    Ok(group(state, DATA, table)?.is_some())
}

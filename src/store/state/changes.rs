//! Applies changes to the table of entries.

use std::io;
use std::iter::Peekable;
use std::ops::Bound;

use redb::{CursorError, Table};

use super::sealed::seal;
use crate::service::Change;

/// After this many new keys in a row, the next ones are tried with a cursor. That is three times as fast while they are
/// adjacent, as in a table that is appended to or restored. For scattered keys, each try wastes a search.
const NEW_KEYS_BEFORE_CURSOR: usize = 32;

type Entries<'a> = Table<'a, &'static [u8], &'static [u8]>;

/// Applies the changes in their order, which is fastest if their keys ascend.
pub(super) fn apply_changes(
    table: &mut Entries<'_>,
    changes: impl Iterator<Item = Result<Change, String>>,
) -> Result<(), redb::Error> {
    let mut changes = changes.peekable();
    let mut new_keys = 0;
    while let Some(change) = changes.next() {
        match change.map_err(io::Error::other)? {
            Change::Put(key, value) => {
                let is_new = table.insert(&key[..], &seal(&key, &value)[..])?.is_none();
                new_keys = if is_new { new_keys + 1 } else { 0 };
                if new_keys == NEW_KEYS_BEFORE_CURSOR {
                    insert_adjacent(table, &key, &mut changes)?;
                    new_keys = 0;
                }
            }
            Change::Delete(start, end) => table.retain_in(&start[..]..&end[..], |_, _| false)?,
        }
    }
    Ok(())
}

/// Takes changes for as long as they insert keys that directly follow the previous one, beginning after `last`.
fn insert_adjacent(
    table: &mut Entries<'_>,
    last: &[u8],
    changes: &mut Peekable<impl Iterator<Item = Result<Change, String>>>,
) -> Result<(), redb::Error> {
    let mut cursor = table.lower_bound_mut(Bound::Excluded(last))?;
    while let Some(Ok(Change::Put(key, value))) = changes.peek() {
        match cursor.insert_before(&key[..], &seal(key, value)[..]) {
            Ok(()) => drop(changes.next()),
            Err(CursorError::UnorderedKey) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(cursor.close()?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableTable, TableDefinition};

    use super::*;
    use crate::store::state::sealed::unseal;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(30))]

        /// Runs of keys overlap and interleave, so that a cursor meets existing keys, earlier ones and deletions.
        #[test]
        fn changes_have_the_effect_of_their_order(
            runs in prop::collection::vec((prop::bool::weighted(0.2), 0u16..600, 1u16..300, 1usize..4), 1..10),
        ) {
            let key = |number: u16| Bytes::copy_from_slice(&number.to_be_bytes());
            let mut changes = Vec::new();
            let mut model = BTreeMap::new();
            for (round, (is_deletion, first, count, step)) in runs.into_iter().enumerate() {
                if is_deletion {
                    changes.push(Change::Delete(key(first), key(first + count)));
                    model.retain(|found, _| !(key(first)..key(first + count)).contains(found));
                    continue;
                }
                for number in (first..first + count).step_by(step) {
                    let value = Bytes::from(vec![round as u8; usize::from(number % 7) * 100]);
                    changes.push(Change::Put(key(number), value.clone()));
                    model.insert(key(number), value);
                }
            }

            let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
            let transaction = database.begin_write().unwrap();
            let mut table = transaction.open_table(TableDefinition::new("entries")).unwrap();
            apply_changes(&mut table, changes.into_iter().map(Ok)).unwrap();

            let rows = table.iter().unwrap().map(Result::unwrap).map(|(key, sealed)| {
                let value = unseal(key.value(), sealed.value()).unwrap();
                (Bytes::copy_from_slice(key.value()), Bytes::copy_from_slice(value))
            });
            prop_assert_eq!(rows.collect::<BTreeMap<_, _>>(), model);
        }
    }
}

//! Remembered writes as rows of a table, so that the checkpoint of a service writes each of them once.
//!
//! ```text
//! key   = length of the client's identity (4 bytes), the identity, index of the entry (8); numbers are big-endian
//! value = the write (bincode)
//! ```
//!
//! A client's writes are always forgotten oldest first, so its remaining writes form one range of keys, and all rows
//! between these ranges are obsolete. The changes to a table therefore follow from the current writes and the index of
//! the table's checkpoint. The machine tracks nothing else, and a failed commit needs no undo.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::{RememberedWrite, RequestIds};
use crate::codec;
use crate::machine::Key;
use crate::types::Index;

/// Greater than every key.
const END: [u8; 4] = [0xff; 4];

/// The changes that bring a table of request IDs up to date. The default value empties the table.
#[derive(Debug, Default)]
pub struct RequestIdChanges {
    /// Each client with its oldest write.
    oldest: Vec<(Arc<str>, Index)>,
    /// The writes that the table lacks. They share long replies with the machine.
    added: Vec<RememberedWrite>,
}

impl RequestIdChanges {
    /// The rows to insert, which are encoded one at a time.
    pub fn added(&self) -> impl Iterator<Item = (Key, Bytes)> {
        self.added.iter().map(|write| (row_key(&write.client, write.index), codec::encode(write).into()))
    }

    /// The approximate size of the added rows, in bytes.
    #[must_use]
    pub fn added_bytes(&self) -> u64 {
        self.added.iter().map(|write| write.size_bytes() + write.client.len() as u64).sum()
    }

    /// The half-open ranges of keys to delete. Most of them are empty.
    #[must_use]
    pub fn forgotten(&self) -> Vec<(Key, Key)> {
        let mut oldest: Vec<_> = self.oldest.iter().collect();
        oldest.sort_unstable_by_key(|(client, _)| (client.len(), client));
        let starts = oldest.iter().map(|(client, _)| row_key(client, Index(u64::MAX)));
        let ends = oldest.iter().map(|(client, index)| row_key(client, *index));
        [Key::copy_from_slice(&[])].into_iter().chain(starts).zip(ends.chain([Key::copy_from_slice(&END)])).collect()
    }
}

impl RequestIds {
    /// The changes to a table that holds the writes as of entry `stored_at`.
    pub(in crate::machine) fn changes_since(&self, stored_at: Index) -> RequestIdChanges {
        let oldest = self.clients.iter().filter_map(|(name, client)| Some((Arc::clone(name), *client.writes.front()?)));
        let added = self.writes.range((Bound::Excluded(stored_at), Bound::Unbounded)).map(|(_, write)| write.clone());
        RequestIdChanges { oldest: oldest.collect(), added: added.collect() }
    }

    /// Reads all rows of a table.
    pub(in crate::machine) fn from_rows(
        rows: impl Iterator<Item = Result<(Key, Bytes), String>>,
    ) -> Result<Self, String> {
        let mut writes = Vec::new();
        let mut client = Arc::<str>::default();
        for row in rows {
            let (key, value) = row?;
            let write: RememberedWrite = codec::decode(&value).map_err(|error| error.to_string())?;
            let name = client_of(&key).filter(|name| row_key(name, write.index) == key);
            let name = name.ok_or("a request ID has an invalid key")?;
            if name != &*client {
                client = name.into();
            }
            writes.push(RememberedWrite { client: Arc::clone(&client), ..write });
        }

        // The rows are ordered by client, but writes are added in the order of the log.
        writes.sort_unstable_by_key(|write| write.index);
        if !writes.is_sorted_by(|left, right| left.index < right.index) {
            return Err("two request IDs are of the same entry".to_owned());
        }
        let mut ids = Self::default();
        writes.into_iter().for_each(|write| ids.add(write));
        Ok(ids)
    }
}

fn row_key(client: &str, index: Index) -> Key {
    [&(client.len() as u32).to_be_bytes(), client.as_bytes(), &index.0.to_be_bytes()].concat().into()
}

fn client_of(key: &[u8]) -> Option<&str> {
    let (client, _index) = key.split_first_chunk::<4>()?.1.split_last_chunk::<8>()?;
    str::from_utf8(client).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn remember(ids: &mut RequestIds, client: &str, index: u64) {
        let reply = Ok(vec![7; index as usize % 50].into());
        ids.remember((client, &index.to_string()), (Index(index), 0), b"", &reply);
    }

    #[test]
    fn a_table_follows_the_writes_whichever_client_loses_some() {
        // They sort differently as strings and as keys.
        const CLIENTS: [&str; 4] = ["ann", "b", "", "anne"];
        let mut ids = RequestIds::default();
        let mut table = BTreeMap::new();
        let mut stored_at = 0;
        for index in 1..=600 {
            remember(&mut ids, CLIENTS[(index * index / 7 % 4) as usize], index);
            match index % 50 {
                0 => while ids.forget_oldest(Some(CLIENTS[(index / 50 % 4) as usize]), 0, 0) {},
                step if step % 5 == 0 => drop(ids.forget_oldest(None, 0, 0)),
                step if step % 3 == 0 => drop(ids.forget_oldest(Some("ann"), 0, 0)),
                _ => {}
            }
            if index % 11 == 0 || index % 50 == 0 {
                let changes = ids.changes_since(Index(stored_at));
                for (start, end) in changes.forgotten() {
                    assert!(start < end);
                    table.retain(|key, _| !(&start..&end).contains(&key));
                }
                assert!(changes.added().all(|(key, value)| table.insert(key, value).is_none()), "each is written once");
                assert_eq!(RequestIds::from_rows(table.clone().into_iter().map(Ok)).as_ref(), Ok(&ids));
                stored_at = index;
            }
        }
    }

    #[test]
    fn invalid_rows_are_errors() {
        let mut ids = RequestIds::default();
        remember(&mut ids, "ann", 1);
        let (key, value) = ids.changes_since(Index::ZERO).added().next().unwrap();
        for rows in [
            vec![(key.clone(), value.slice(1..))],
            vec![(Key::copy_from_slice(&key[..5]), value.clone())],
            vec![(row_key("ann", Index(2)), value.clone())],
            vec![(key, value.clone()), (row_key("bob", Index(1)), value)],
        ] {
            assert!(RequestIds::from_rows(rows.into_iter().map(Ok)).is_err());
        }
    }
}

//! The `request_ids` table of a service's database: one row for each remembered write with a request ID.
//!
//! The rows can exceed 100 MB, and few of them change between two checkpoints. If they were in the header, each
//! checkpoint would rewrite all of them. The machine defines the rows, and its feature level decides whether it uses
//! them ([`RequestIdChanges`]).
//!
//! Snapshot files and backups keep request IDs in their header, which
//! [`Checkpoint::full_header`](crate::store::Checkpoint::full_header) assembles.

use redb::{
    ReadOnlyTable, ReadTransaction, ReadableTable, ReadableTableMetadata as _, TableDefinition, WriteTransaction,
};

use super::sealed::seal;
use crate::machine::RequestIdChanges;
use crate::service::Change;
use crate::store::disk::redb_file::META;

pub(super) const REQUEST_IDS_NAME: &str = "request_ids";
const REQUEST_IDS: TableDefinition<&[u8], &[u8]> = TableDefinition::new(REQUEST_IDS_NAME);
const META_SIZE_BYTES: &str = "request_ids_bytes";

/// The non-empty table of one checkpoint.
pub(super) struct RequestIdTable {
    pub(super) rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    pub(super) size_bytes: u64,
}

impl RequestIdTable {
    pub(super) fn open(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        Ok(Self { rows: transaction.open_table(REQUEST_IDS)?, size_bytes: size_bytes(&transaction.open_table(META)?)? })
    }
}

/// Converts request ID changes into table changes.
pub(super) fn table_changes(changes: &RequestIdChanges) -> impl Iterator<Item = Change> {
    let deleted = changes.forgotten().into_iter().map(|(start, end)| Change::Delete(start, end));
    deleted.chain(changes.added().map(|(key, value)| Change::Put(key, value)))
}

/// Applies changes, and returns whether the table has rows afterwards.
pub(in crate::store) fn write(
    transaction: &WriteTransaction,
    changes: impl Iterator<Item = Change>,
) -> Result<bool, redb::Error> {
    let mut table = transaction.open_table(REQUEST_IDS)?;
    let mut meta = transaction.open_table(META)?;

    let mut added_bytes = 0;
    let mut deleted_bytes = 0;
    for change in changes {
        match change {
            Change::Put(key, value) => {
                let sealed = seal(&key, &value);
                if table.insert(&key[..], &sealed[..])?.is_none() {
                    added_bytes += (key.len() + sealed.len()) as u64;
                }
            }
            Change::Delete(start, end) => table.retain_in(&start[..]..&end[..], |key, sealed| {
                deleted_bytes += (key.len() + sealed.len()) as u64;
                false
            })?,
        }
    }

    let size_bytes = size_bytes(&meta)?.saturating_add(added_bytes).saturating_sub(deleted_bytes);
    meta.insert(META_SIZE_BYTES, size_bytes.to_le_bytes().as_slice())?;
    Ok(!table.is_empty()?)
}

/// Reads the recorded size of the rows, which is only used for estimates.
fn size_bytes(meta: &impl ReadableTable<&'static str, &'static [u8]>) -> Result<u64, redb::StorageError> {
    Ok(meta.get(META_SIZE_BYTES)?.and_then(|row| row.value().try_into().ok()).map_or(0, u64::from_le_bytes))
}

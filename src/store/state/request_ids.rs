//! The `request_ids` table of a service's database: one row for each remembered write with a request ID.
//!
//! The rows can exceed 100 MB, and few of them change between two checkpoints. If they were in the header, each
//! checkpoint would rewrite all of them. The machine defines the rows, and its feature level decides whether it uses
//! them ([`RequestIdChanges`]).
//!
//! Snapshot files and backups keep request IDs in their header, which
//! [`Checkpoint::full_header`](crate::store::Checkpoint::full_header) assembles.

use bytes::Bytes;
use redb::{
    ReadOnlyTable, ReadTransaction, ReadableTable, ReadableTableMetadata as _, TableDefinition, WriteTransaction,
};

use crate::machine::{HostPart, Key, RequestIdChanges};
use crate::service::Change;
use crate::store::log::database::META;
use crate::store::state::database::{Checkpoint, seal};
use crate::store::{SnapshotHeader, StoreError};
use crate::types::Index;

pub(in crate::store) const REQUEST_IDS_NAME: &str = "request_ids";
const REQUEST_IDS: TableDefinition<&[u8], &[u8]> = TableDefinition::new(REQUEST_IDS_NAME);
const META_SIZE_BYTES: &str = "request_ids_bytes";

/// The non-empty table of one checkpoint.
pub(in crate::store) struct RequestIdTable {
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    size_bytes: u64,
}

impl RequestIdTable {
    pub(in crate::store) fn open(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        Ok(Self { rows: transaction.open_table(REQUEST_IDS)?, size_bytes: size_bytes(&transaction.open_table(META)?)? })
    }
}

/// Converts request ID changes into table changes.
pub(in crate::store) fn table_changes(changes: &RequestIdChanges) -> impl Iterator<Item = Change> {
    let deleted = changes.forgotten().into_iter().map(|(start, end)| Change::Delete(start, end));
    deleted.chain(changes.added().map(|(key, value)| Change::Put(key, value)))
}

/// Applies changes, and returns whether the table has rows afterwards.
pub(in crate::store) fn write(
    transaction: &WriteTransaction,
    changes: impl Iterator<Item = Change>,
) -> Result<bool, redb::Error> {
    let (mut table, mut meta) = (transaction.open_table(REQUEST_IDS)?, transaction.open_table(META)?);
    let (mut added_bytes, mut deleted_bytes) = (0, 0);
    for change in changes {
        match change {
            Change::Put(key, value) => {
                let sealed = seal(&key, &value);
                if table.insert(&key[..], &sealed[..])?.is_none() {
                    added_bytes += (key.len() + sealed.len()) as u64;
                }
            }
            Change::Delete(start, end) => table.retain_in::<&[u8], _>(&start[..]..&end[..], |key, sealed| {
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

impl Checkpoint {
    /// Returns the header for a snapshot of this state, with all request IDs. Reads all of their rows.
    ///
    /// # Errors
    /// [`StoreError::State`] if the database is damaged.
    pub fn full_header(&self) -> Result<SnapshotHeader, StoreError> {
        let mut header = self.header().clone();
        if self.request_ids.is_some() {
            let mut host = HostPart::decode(&header.host).map_err(|error| self.reject(&error.to_string()))?;
            self.read_request_ids(&mut host)?;
            header.host = host.encode();
        }
        Ok(header)
    }

    /// Adds the request IDs that are stored as rows to the host part of the [header](Self::header).
    ///
    /// # Errors
    /// [`StoreError::State`] if the database is damaged.
    pub fn read_request_ids(&self, host: &mut HostPart) -> Result<(), StoreError> {
        if self.request_ids.is_none() {
            return Ok(());
        }
        self.request_id_rows().and_then(|rows| host.read_request_ids(rows)).map_err(|reason| self.reject(&reason))
    }

    /// The index of the entry as of which the rows hold the request IDs. Zero if there are no rows, in which case any
    /// IDs are in the header.
    #[must_use]
    pub fn request_ids_stored_at(&self) -> Index {
        if self.request_ids.is_some() { self.header().meta.position.index } else { Index::ZERO }
    }

    /// The size of the rows of request IDs, in bytes.
    pub(in crate::store) fn request_ids_bytes(&self) -> u64 {
        self.request_ids.as_ref().map_or(0, |table| table.size_bytes)
    }

    /// Iterates over the request ID rows. The caller must stop at the first error.
    pub(in crate::store) fn request_id_rows(
        &self,
    ) -> Result<impl Iterator<Item = Result<(Key, Bytes), String>>, String> {
        let mut rows = self.read(|| self.request_ids.as_ref().map(|table| table.rows.iter()).transpose())?;
        let mut next = move || {
            let row = self.read(|| rows.as_mut().and_then(Iterator::next).transpose())?;
            row.map(|(key, value)| Ok((Key::copy_from_slice(key.value()), self.value(key.value(), value.value())?)))
                .transpose()
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

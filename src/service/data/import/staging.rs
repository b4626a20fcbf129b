//! Keeps the parts of a large import in the state, where no call sees them, until the last one arrives.

use bytes::Bytes;

use crate::codec;
use crate::component::Key;
use crate::protocol::{ImportItem, ImportPart, MAX_IMPORT_BYTES};
use crate::service::call::overlay::Overlay;
use crate::service::data::catalog::Catalog;
use crate::service::limits::MAX_VALUE_BYTES;
use crate::service::state::layout::{self, STAGED};
use crate::service::{Order, StoreError};

/// The parts are deleted if no further one arrives for this long.
const STAGING_TTL_MS: u64 = 600_000;

impl Overlay {
    pub(super) fn stage(&mut self, part: ImportPart, items: &[ImportItem], now_ms: u64) -> Result<(), StoreError> {
        let earlier_bytes = part.number.checked_sub(1).map_or(Ok(0), |number| self.staged_bytes(part.id, number))?;
        let bytes = earlier_bytes + items.iter().map(|item| item.size_bytes() as u64).sum::<u64>();
        if bytes > MAX_IMPORT_BYTES as u64 {
            return Err(StoreError::Refused(format!("an atomic import may have {} MiB", MAX_IMPORT_BYTES >> 20)));
        }

        let key = key_of(part.id, part.number);
        // A retry replaces the part.
        while self.remove_first(key.clone())? {}
        for (number, chunk) in (0_u32..).zip(codec::encode(&items).chunks(MAX_VALUE_BYTES)) {
            self.set([&key[..], &number.to_be_bytes()].concat().into(), Some(Bytes::copy_from_slice(chunk)))?;
        }
        self.set(key, Some(layout::encode_count(bytes)))?;

        let mut catalog = self.catalog();
        catalog.staged_until_ms = Some(now_ms.saturating_add(STAGING_TTL_MS));
        self.set_catalog(&catalog)
    }

    /// Removes the parts before the `last` one, and returns their items.
    pub(super) fn take_staged(&mut self, last: ImportPart) -> Result<Vec<ImportItem>, StoreError> {
        let mut items = Vec::new();
        for number in 0..last.number {
            self.staged_bytes(last.id, number)?;
            let chunks = self.entries(&layout::all(key_of(last.id, number)), Order::Ascending).skip(1);
            let chunks = chunks.map(|entry| Ok(entry?.1)).collect::<Result<Vec<_>, StoreError>>()?;
            let part = codec::decode::<Vec<ImportItem>>(&chunks.concat());
            items.extend(part.map_err(|_| layout::damaged("a part of an import"))?);
        }
        self.remove_staged(last.id).map(|()| items)
    }

    pub(super) fn remove_staged(&mut self, id: u64) -> Result<(), StoreError> {
        while self.remove_first([&STAGED[..], &id.to_be_bytes()].concat().into())? {}
        let mut catalog = self.catalog();
        if self.first_of(STAGED)?.is_none() && catalog.staged_until_ms.take().is_some() {
            self.set_catalog(&catalog)?;
        }
        Ok(())
    }

    /// Deletes the next chunk of an abandoned import.
    pub(in crate::service) fn expire_staged(&mut self, catalog: &mut Catalog, now_ms: u64) -> Result<(), StoreError> {
        if catalog.staged_until_ms.is_some_and(|until_ms| until_ms <= now_ms) && !self.remove_first(STAGED)? {
            catalog.staged_until_ms = None;
        }
        Ok(())
    }

    /// The size of the items up to and including a part. Its key precedes its chunks, so it is the first to expire.
    fn staged_bytes(&self, id: u64, number: u32) -> Result<u64, StoreError> {
        let missing = || StoreError::Refused("the earlier parts of the import are gone: send it again".to_owned());
        layout::decode_count(&self.get(&key_of(id, number))?.ok_or_else(missing)?)
    }

    /// Returns false if no key has the prefix.
    fn remove_first(&mut self, prefix: Key) -> Result<bool, StoreError> {
        let Some((key, value)) = self.first_of(prefix)? else { return Ok(false) };
        self.delete_existing(key, value.len())?;
        self.merge_deletions().map(|_| true)
    }

    fn first_of(&self, prefix: Key) -> Result<Option<(Key, Bytes)>, StoreError> {
        self.entries(&layout::all(prefix), Order::Ascending).expecting(1).next().transpose()
    }
}

fn key_of(id: u64, number: u32) -> Key {
    [&STAGED[..], &id.to_be_bytes(), &number.to_be_bytes()].concat().into()
}

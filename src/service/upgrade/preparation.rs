//! Prepares tables for an upgrade in pieces: fills their new indexes and checks their rows. Writes in between do the
//! same for the rows that they touch (`indexes`), or leave them to the next piece.
//!
//! It also deletes, in pieces, the indexes that are no longer needed.

use bytes::Bytes;

use crate::description::{IndexLayout, Table, prefix_of};
use crate::feature_level::FeatureLevel;
use crate::service::call::overlay::Overlay;
use crate::service::data::catalog::{Catalog, Pending, Progress};
use crate::service::limits::{
    MAX_PIECE_BYTES, MAX_PIECE_ENTRIES, MAX_VALUE_BYTES, PREPARATION_LEASE_MS, PREPARATION_TTL_MS,
};
use crate::service::state::layout::{self, DATA};
use crate::service::{KeyRange, Order, StoreError};

/// What a table needs before the next component can serve.
pub(in crate::service) struct Needs<'a> {
    pub(in crate::service) table: &'a Table,
    /// See [`Pending::check`].
    pub(in crate::service) check: Option<Vec<String>>,
    pub(in crate::service) indexes: Vec<IndexLayout>,
}

impl Needs<'_> {
    fn is_met_by(&self, Pending { table, check, indexes, .. }: &Pending) -> bool {
        self.table == table && self.check == *check && self.indexes.iter().eq(indexes.iter().map(|it| &it.layout))
    }
}

impl Catalog {
    /// Whether a table is being prepared for other needs than these.
    pub(in crate::service) fn has_other_pending(&self, all: &[Needs<'_>]) -> bool {
        self.pending.values().any(|pending| !all.iter().any(|needs| needs.is_met_by(pending)))
    }
}

impl Overlay {
    /// A copy of the catalog, for [`set_catalog`](Self::set_catalog).
    pub(in crate::service) fn catalog(&self) -> Catalog {
        self.state().catalog().map(|catalog| Catalog::clone(catalog)).unwrap_or_default()
    }

    /// Replaces the catalog. It takes effect when the writes are applied.
    pub(in crate::service) fn set_catalog(&mut self, catalog: &Catalog) -> Result<(), StoreError> {
        let encoded = catalog.encode();
        if encoded.len() > MAX_VALUE_BYTES {
            return Err(StoreError::Refused("the tables and their indexes have too large a description".to_owned()));
        }
        self.set(layout::CATALOG, Some(encoded))
    }

    /// Makes exactly these tables pending. Those that already are keep their progress.
    pub(in crate::service) fn set_pending(
        &mut self,
        catalog: &mut Catalog,
        all: &[Needs<'_>],
    ) -> Result<(), StoreError> {
        let is_stale = |(_, pending): &(&String, &Pending)| !all.iter().any(|needs| needs.is_met_by(pending));
        let stale: Vec<_> = catalog.pending.iter().filter(is_stale).map(|(name, _)| name.clone()).collect();
        stale.iter().try_for_each(|name| self.abandon(catalog, name))?;
        for Needs { table, check, indexes } in all {
            if !catalog.pending.contains_key(&table.name) {
                let indexes = indexes.iter().map(|layout| catalog.new_index(layout.clone())).collect();
                let pending =
                    Pending { table: (*table).clone(), check: check.clone(), indexes, suspects: catalog.new_id() };
                catalog.pending.insert(table.name.clone(), pending);
            }
        }
        debug_assert!(!catalog.has_other_pending(all), "no table is pending for another upgrade");
        Ok(())
    }

    /// Gives up the preparation of a table.
    pub(in crate::service) fn abandon(&mut self, catalog: &mut Catalog, table: &str) -> Result<(), StoreError> {
        if let Some(Pending { indexes, suspects, .. }) = catalog.pending.remove(table) {
            catalog.garbage.extend(indexes.iter().map(|index| index.id).chain([suspects]));
        }
        self.set(layout::progress(table), None)
    }

    /// Makes the new indexes of a table that is done readable.
    pub(in crate::service) fn promote(&mut self, catalog: &mut Catalog, table: &str) -> Result<(), StoreError> {
        let pending = catalog.pending.remove(table).expect("only a pending table is promoted");
        catalog.add_ready(table, pending.indexes);
        self.set(layout::progress(table), None)
    }

    pub(in crate::service) fn progress(&self, table: &str) -> Result<Progress, StoreError> {
        match self.get(&layout::progress(table))? {
            Some(value) => Progress::decode(&value),
            None => Ok(Progress::At { rows: 0, next: prefix_of(table).into() }),
        }
    }

    /// Whether all rows of a table have been prepared.
    pub(in crate::service) fn is_prepared(&self, table: &str) -> Result<bool, StoreError> {
        let Some(pending) = self.state().catalog().and_then(|catalog| catalog.pending.get(table)) else {
            return Ok(false);
        };
        Ok(self.progress(table)? == Progress::Done && self.suspects(pending).next().is_none())
    }

    /// Whether the preparation of other tables or indexes is under way, and was continued a moment ago.
    pub(in crate::service) fn is_preparing_other(
        &self,
        all: &[Needs<'_>],
        now_ms: u64,
        level: FeatureLevel,
    ) -> Result<bool, StoreError> {
        let mut catalog = self.catalog();
        if level >= FeatureLevel::EMPTIED_TABLES {
            // An empty table has no needs, so it would look like another's to the upgrade that began with it.
            for (table, pending) in std::mem::take(&mut catalog.pending) {
                if self.has_rows(&table)? {
                    catalog.pending.insert(table, pending);
                }
            }
        }

        let is_recent =
            now_ms.saturating_add(PREPARATION_TTL_MS) < catalog.pending_until_ms.saturating_add(PREPARATION_LEASE_MS);
        if !is_recent || !catalog.has_other_pending(all) {
            return Ok(false);
        }
        let progress: Vec<_> = catalog.pending.keys().map(|table| self.progress(table)).collect::<Result<_, _>>()?;
        Ok(progress.iter().any(|progress| matches!(progress, Progress::At { .. })))
    }

    fn has_rows(&self, table: &str) -> Result<bool, StoreError> {
        let (first, _) = self.piece(&layout::all(prefix_of(table).into()), 1)?;
        Ok(!first.is_empty())
    }

    /// Prepares the next rows of a table, unless its preparation has ended. Returns its progress.
    pub(in crate::service) fn prepare_piece(&mut self, pending: &Pending, now_ms: u64) -> Result<Progress, StoreError> {
        let name = &pending.table.name;
        let max_rows = (MAX_PIECE_ENTRIES / (1 + pending.indexes.len())).max(1);
        let (piece, mut progress) = match self.progress(name)? {
            Progress::At { rows, next } => {
                let range = KeyRange { start: next, ..layout::all(prefix_of(name).into()) };
                let (piece, rest) = self.piece(&range, max_rows)?;
                let rows = rows + piece.len() as u64;
                (piece, rest.map_or(Progress::Done, |rest| Progress::At { rows, next: rest.start }))
            }
            Progress::Done => (Vec::new(), Progress::Done),
            ended => return Ok(ended),
        };

        // The table is not done while suspects remain, so its progress waits behind the last row.
        let suspects = self.take_suspects(pending, max_rows)?;
        if progress == Progress::Done && self.suspects(pending).next().is_some() {
            let end = layout::all(prefix_of(name).into()).end.expect("the prefix ends with a zero");
            progress = Progress::At { rows: suspects.len() as u64, next: end };
        }

        for (store_key, value) in piece.iter().chain(&suspects) {
            let key = store_key.get(name.len() + 1..).ok_or_else(|| layout::damaged("the progress of an index"))?;
            // An expired row is never read again, and is deleted soon.
            if !self.has_expired(store_key, now_ms)?
                && let Err(ended) = self.prepare_row(pending, key, None, value, now_ms)?
            {
                progress = ended;
                break;
            }
        }
        self.set(layout::progress(name), Some(progress.encode())).map(|()| progress)
    }

    fn suspects(&self, pending: &Pending) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> + use<'_> {
        self.entries(&layout::all(layout::index_entry(pending.suspects, &[], &[])), Order::Ascending)
    }

    /// Takes the first rows off the list of suspects, and returns those that still exist.
    fn take_suspects(&mut self, pending: &Pending, max_rows: usize) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for (entry, value) in self.suspects(pending).take(max_rows).collect::<Result<Vec<_>, _>>()? {
            let store_key = [&prefix_of(&pending.table.name), layout::indexed_row(&entry, &value)?].concat();
            self.delete_existing(entry, value.len())?;
            if let Some(row) = self.get(&layout::named(DATA, &store_key))? {
                bytes += row.len();
                rows.push((store_key.into(), row));
            }
            if bytes >= MAX_PIECE_BYTES {
                break;
            }
        }
        Ok(rows)
    }

    /// Reads the first keys of the component in a range, and returns the rest of the range.
    pub(in crate::service) fn piece(&self, range: &KeyRange, max_keys: usize) -> Result<Piece, StoreError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.entries(&layout::inside(DATA, range), Order::Ascending).expecting(max_keys + 1) {
            let (key, value) = entry?;
            let key = key.slice(1..);
            if entries.len() >= max_keys || bytes >= MAX_PIECE_BYTES {
                return Ok((entries, Some(range.from(&key, Order::Ascending))));
            }
            bytes += key.len() + value.len();
            entries.push((key, value));
        }
        Ok((entries, None))
    }

    /// Abandons a preparation that nobody continues, and deletes the next entries of an index that is garbage.
    pub(in crate::service) fn collect_garbage(&mut self, now_ms: u64) -> Result<(), StoreError> {
        let mut catalog = self.catalog();
        if catalog.pending_until_ms <= now_ms {
            self.set_pending(&mut catalog, &[])?;
        }
        self.expire_staged(&mut catalog, now_ms)?;

        // An entry that changes no key and keeps its deadline would be postponed, so empty indexes do not end it.
        let mut left = MAX_PIECE_ENTRIES;
        while let Some(&id) = catalog.garbage.last().filter(|_| left > 0) {
            let entries = self.entries(&layout::all(layout::index_entry(id, &[], &[])), Order::Ascending);
            let entries = entries.take(left).collect::<Result<Vec<_>, _>>()?;
            left -= entries.len();
            if left > 0 {
                catalog.garbage.pop();
            }
            entries.into_iter().try_for_each(|(key, value)| self.delete_existing(key, value.len()))?;
        }
        if catalog == self.catalog() { Ok(()) } else { self.set_catalog(&catalog) }
    }
}

/// Keys with their values, and the range that follows them.
pub(in crate::service) type Piece = (Vec<(Bytes, Bytes)>, Option<KeyRange>);

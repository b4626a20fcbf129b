//! The steps of an upgrade that pass over the rows of a table: converting, indexing and deleting them.

use bytes::Bytes;

use super::plan::{Rows, TablePlan};
use super::workspace::Workspace;
use crate::component::StartError;
use crate::description::{ComputedIndex, Table, prefix_of};
use crate::service::KeyRange;
use crate::service::layout::{self, DATA};
use crate::service::limits::{MAX_CONVERTED_ROWS, MAX_PIECE_ENTRIES, MAX_VALUE_BYTES};

/// How many rows show a change that the description does not: of a computed index, or of a type `any`.
const SAMPLE_ROWS: usize = 200;

impl Workspace<'_> {
    /// Has the new component rewrite the rows that have an older version or a dropped field.
    pub(super) fn convert(&mut self, TablePlan { table, rows, dropped, .. }: &TablePlan<'_>) -> Result<(), StartError> {
        let is_needed = match rows {
            Rows::Kept if table.row.has_any() => return self.read_sample(table),
            Rows::Kept | Rows::Cleared => false,
            Rows::Converted | Rows::Trimmed => true,
            Rows::Checked => !dropped.is_empty() || !self.read().is_prepared(&table.name)?,
        };
        let is_due = |(store_key, value): &(Bytes, Bytes)| {
            let check = |dropped| table.check_row(&store_key[table.name.len() + 1..], value, dropped).is_ok();
            let is_older = value.first().is_some_and(|version| (1..table.version).contains(version));
            // A row with a field that nobody has agreed to drop is left for the check to report.
            is_older || *rows == Rows::Trimmed || !dropped.is_empty() && !check(&[]) && check(dropped)
        };
        let (mut rest, now_ms) = (is_needed.then(|| rows_of(table)), self.at.time_ms);
        while let Some(range) = rest {
            let mut piece;
            (piece, rest) = self.read().piece(&range, MAX_CONVERTED_ROWS)?;
            piece.retain(is_due);
            let converted =
                self.component.convert(&self.state, self.at, table, &piece)?.map_err(StartError::Refused)?;
            if converted.iter().any(|row| row.len() > MAX_VALUE_BYTES) {
                let name = &table.name;
                return Err(StartError::Refused(format!(
                    "a row of the table {name} grows beyond {MAX_VALUE_BYTES} bytes"
                )));
            }
            self.change(|overlay| {
                let mut rows = piece.iter().zip(converted);
                rows.try_for_each(|((key, _), row)| match overlay.has_expired(key, now_ms)? {
                    true => overlay.delete_data(key),
                    false => overlay.put_data(key, row, overlay.lifetime(key)?, now_ms),
                })
            })?;
        }
        Ok(())
    }

    /// Has the new component read some rows whose type the description does not say.
    fn read_sample(&self, table: &Table) -> Result<(), StartError> {
        let (sample, _) = self.read().piece(&rows_of(table), SAMPLE_ROWS)?;
        self.component.convert(&self.state, self.at, table, &sample)?.map(drop).map_err(|reason| {
            StartError::Refused(format!("{reason}; give the table a higher version with a function that converts them"))
        })
    }

    pub(super) fn rebuild_computed(
        &mut self,
        TablePlan { table, rebuilt, .. }: &TablePlan<'_>,
    ) -> Result<(), StartError> {
        for index in &table.computed_indexes {
            if !rebuilt.contains(&index) && self.agrees_on_sample(table, index)? {
                continue;
            }
            self.clear_keys(&layout::all(prefix_of(&index.name).into()))?;
            let (mut rest, now_ms) = (Some(rows_of(table)), self.at.time_ms);
            while let Some(range) = rest {
                let (piece, entries);
                (piece, rest) = self.read().piece(&range, MAX_CONVERTED_ROWS)?;
                entries = self.component.computed_entries(&self.state, self.at, &index.name, &piece)?;
                let entries = entries.map_err(StartError::Refused)?;
                self.change(|overlay| {
                    for ((key, _), entries) in piece.iter().zip(entries) {
                        let lifetime = overlay.lifetime(key)?;
                        entries.iter().try_for_each(|entry| overlay.put_data(entry, Bytes::new(), lifetime, now_ms))?;
                    }
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Whether the first rows have the entries that the new function gives them, and it still gives the first entries.
    fn agrees_on_sample(&self, table: &Table, index: &ComputedIndex) -> Result<bool, StartError> {
        let overlay = self.read();
        let first = |name: &str| {
            let (mut sample, _) = overlay.piece(&layout::all(prefix_of(name).into()), SAMPLE_ROWS)?;
            // Expired rows and their entries are not deleted at the same time.
            sample.retain(|(key, _)| overlay.has_expired(key, self.at.time_ms) != Ok(true));
            Ok::<_, StartError>(sample)
        };
        let entries_of = |rows: &[(Bytes, Bytes)]| {
            let entries = self.component.computed_entries(&self.state, self.at, &index.name, rows)?;
            Ok::<_, StartError>(entries.map_err(StartError::Refused)?.concat())
        };
        for entry in entries_of(&first(&table.name)?)? {
            if overlay.get(&layout::named(DATA, &entry))?.is_none() {
                return Ok(false);
            }
        }
        for (entry, _) in first(&index.name)? {
            let Some(key) = index.row_key(&entry) else { continue };
            let key = Bytes::from([&prefix_of(&table.name), key].concat());
            let Some(row) = overlay.get(&layout::named(DATA, &key))? else { return Ok(false) };
            if !entries_of(&[(key, row)])?.contains(&entry) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn clear_keys(&mut self, range: &KeyRange) -> Result<(), StartError> {
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let piece;
            (piece, rest) = self.read().piece(&range, MAX_PIECE_ENTRIES)?;
            let keys: Vec<_> = piece.into_iter().map(|(key, value)| (key, value.len())).collect();
            self.change(|overlay| overlay.delete_visited(&keys, u64::MAX))?;
        }
        Ok(())
    }
}

fn rows_of(table: &Table) -> KeyRange {
    layout::all(prefix_of(&table.name).into())
}

//! The steps of an upgrade that pass over the rows of a table: converting, indexing and deleting them.

use std::slice::from_ref;

use bytes::Bytes;

use super::plan::{Rows, TablePlan};
use super::workspace::Workspace;
use crate::component::{Fault, StartError};
use crate::description::{ComputedIndex, Table, prefix_of};
use crate::feature_level::FeatureLevel;
use crate::service::KeyRange;
use crate::service::limits::{MAX_CONVERTED_ROWS, MAX_PIECE_ENTRIES, MAX_VALUE_BYTES};
use crate::service::state::layout::{self, DATA};

/// How many rows show a change that the description does not: of a computed index, or of a type `any`.
const SAMPLE_ROWS: usize = 200;

impl Workspace<'_> {
    /// Has the new component rewrite the rows that have an older version.
    pub(super) fn convert(&mut self, TablePlan { table, rows, .. }: &TablePlan<'_>) -> Result<(), StartError> {
        match rows {
            Rows::Kept if table.row.has_any() => self.read_sample(table),
            Rows::Kept | Rows::Trimmed => Ok(()),
            Rows::Checked if self.read().is_prepared(&table.name)? => Ok(()),
            _ if table.version == 1 => Ok(()),
            // A migration from an earlier build can have filled a table that was empty.
            Rows::Checked | Rows::Converted | Rows::Cleared => self.rewrite(table, |_, row| is_older(table, row)),
        }
    }

    /// Has the new component rewrite the rows without their dropped fields.
    pub(super) fn trim(&mut self, plan: &TablePlan<'_>) -> Result<(), StartError> {
        if !plan.loses_fields() {
            return Ok(());
        }
        self.rewrite(plan.table, |key, row| needs_trimming(plan, key, row))
    }

    /// Does both in one pass, as upgrades did below feature level 7.
    pub(super) fn convert_and_trim(&mut self, plan: &TablePlan<'_>) -> Result<(), StartError> {
        if !plan.loses_fields() && plan.rows != Rows::Converted {
            return self.convert(plan);
        }
        self.rewrite(plan.table, |key, row| is_older(plan.table, row) || needs_trimming(plan, key, row))
    }

    /// Passes rows through the new component. `is_due` selects them by their key in the table and their value.
    fn rewrite(&mut self, table: &Table, is_due: impl Fn(&[u8], &[u8]) -> bool) -> Result<(), StartError> {
        let now_ms = self.at.time_ms;
        let mut rest = Some(rows_of(table));
        while let Some(range) = rest {
            let mut piece;
            (piece, rest) = self.read().piece(&range, MAX_CONVERTED_ROWS)?;
            piece.retain(|(store_key, row)| is_due(&store_key[table.name.len() + 1..], row));

            let converted = self.convert_piece(table, &piece)?;
            assert_eq!(converted.len(), piece.len(), "each row is converted");
            if converted.iter().any(|row| row.len() > MAX_VALUE_BYTES) {
                let name = &table.name;
                return Err(StartError::Refused(format!(
                    "a row of the table {name} grows beyond {MAX_VALUE_BYTES} bytes"
                )));
            }

            self.change(|overlay| {
                for ((key, old), row) in piece.iter().zip(converted) {
                    if overlay.has_expired(key, now_ms)? {
                        overlay.delete_data(key)?;
                    } else {
                        overlay.update_indexes(key, Some((&row, now_ms)))?;
                        overlay.replace_existing(layout::named(DATA, key), old.len(), Some(row))?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Converts rows. An error names the first one whose conversion fails on its own.
    fn convert_piece(&self, table: &Table, piece: &[(Bytes, Bytes)]) -> Result<Vec<Bytes>, StartError> {
        let convert = |rows| self.component.convert(&self.state, self.at, table, rows);
        let with_row = |reason: String, (store_key, _): &(Bytes, Bytes)| {
            format!("{reason} (in the row {})", table.show_key(&store_key[table.name.len() + 1..]))
        };

        match convert(piece) {
            Ok(Ok(converted)) => Ok(converted),
            Ok(Err(reason)) if self.component.level < FeatureLevel::NAMED_ROWS => Err(StartError::Refused(reason)),
            Ok(Err(reason)) => {
                for row in piece {
                    if piece.len() == 1 || convert(from_ref(row))?.is_err() {
                        return Err(StartError::Refused(with_row(reason, row)));
                    }
                }
                Err(StartError::Refused(reason))
            }
            // The verdict carries this message, so other replicas need not find the same row.
            Err(fault @ Fault::Guest { .. }) => {
                match piece.iter().find(|row| piece.len() == 1 || convert(from_ref(row)).is_err()) {
                    Some(row) => Err(fault.map_message(|reason| with_row(reason, row)).into()),
                    None => Err(fault.into()),
                }
            }
            Err(host) => Err(host.into()),
        }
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
        // What a migration writes through the former declaration of a table bypasses its computed indexes.
        let is_migrated = self.migrated.contains(table.name.as_str());
        for index in &table.computed_indexes {
            if !is_migrated && !rebuilt.contains(&index) && self.agrees_on_sample(table, index)? {
                continue;
            }

            self.clear_keys(&layout::all(prefix_of(&index.name).into()))?;
            let mut rest = Some(rows_of(table));
            let now_ms = self.at.time_ms;
            while let Some(range) = rest {
                let piece;
                (piece, rest) = self.read().piece(&range, MAX_CONVERTED_ROWS)?;
                let entries = self.component.computed_entries(&self.state, self.at, &index.name, &piece)?;
                let entries = entries.map_err(StartError::Refused)?;
                assert_eq!(entries.len(), piece.len(), "each row has its entries");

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

fn is_older(table: &Table, row: &[u8]) -> bool {
    row.first().is_some_and(|version| (1..table.version).contains(version))
}

fn needs_trimming(TablePlan { table, rows, dropped, .. }: &TablePlan<'_>, key: &[u8], row: &[u8]) -> bool {
    let fits = |dropped| table.check_row(key, row, dropped).is_ok();
    // A row with a field that nobody has agreed to drop is left for the check to report.
    *rows == Rows::Trimmed || !dropped.is_empty() && !fits(&[]) && fits(dropped)
}

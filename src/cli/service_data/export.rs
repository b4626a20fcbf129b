//! Writes exports, from a cluster or from a replayed state.

use std::path::Path;

use serde_json::json;

use super::arguments::{Format, STANDARD, counted, find_table};
use super::cells::Columns;
use super::writer::Writer;
use crate::cli::output::{Failure, Output, complain};
use crate::cli::progress::Progress;
use crate::description::Description;
use crate::protocol::{DataItem, Lifetime};
use crate::types::Index;

pub(super) const CSV_NEEDS_TABLE: &str = "a CSV file holds one table: name it with --table";

/// Writes items in the form that `zraft data import` reads.
pub(in crate::cli) struct Exporter {
    pub(super) writer: Writer,
    items: u64,
    /// The rows that were left out, because their sessions mean nothing elsewhere.
    of_sessions: u64,
}

impl Exporter {
    pub(super) fn new(file: &Path, columns: Option<Columns>) -> Result<Self, Failure> {
        let is_file = file != Path::new(STANDARD);
        let writer = if is_file { Writer::to_file(file, columns)? } else { Writer::to_standard_output(columns) };
        Ok(Self { writer, items: 0, of_sessions: 0 })
    }

    /// Begins an export in the format that the file's name implies. CSV needs a table of the description.
    pub(in crate::cli) fn by_name(
        file: &Path,
        description: Option<&Description>,
        table: Option<&str>,
    ) -> Result<Self, Failure> {
        let columns = match (Format::of_file(file), description.zip(table)) {
            (Format::Jsonl, _) => None,
            (Format::Csv, Some((description, table))) => Some(Columns::of_table(find_table(description, table)?)),
            (Format::Csv, None) => return Err(Failure::usage(CSV_NEEDS_TABLE)),
        };
        Self::new(file, columns)
    }

    pub(in crate::cli) fn write(&mut self, description: Option<&Description>, item: &DataItem) -> Result<(), Failure> {
        if matches!(item, DataItem::Key { lifetime: Some(Lifetime::Session(_)), .. }) {
            self.of_sessions += 1;
            return Ok(());
        }
        self.items += 1;
        self.writer.write(&description.unwrap_or(&Description::default()).item_to_json(item))
    }

    pub(in crate::cli) fn show(&self, progress: &mut Progress) {
        if !self.writer.is_terminal() {
            progress.show(|| format!("{} rows and timers", self.items));
        }
    }

    /// Completes the export, and reports it as of an entry.
    pub(in crate::cli) fn finish(self, index: Index, output: Output) -> Result<(), Failure> {
        let (is_file, Self { writer, items, of_sessions }) = (self.writer.is_file(), self);
        writer.finish()?;
        let mut text = format!("exported {} as of entry {index}", counted(items));
        if of_sessions > 0 {
            text.push_str(&format!(", and left out {of_sessions} that would end with a session"));
        }
        match is_file {
            true => output.result(text, &json!({ "items": items, "index": index.0, "of_sessions": of_sessions })),
            false => complain(text),
        }
        Ok(())
    }
}

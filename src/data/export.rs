//! Writes exports, from a cluster or from a replayed state.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::cells::Columns;
use super::metadata::Metadata;
use super::writer::Writer;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress::Progress;
use crate::cli::using::data::arguments::{Format, STANDARD, counted, find_table};
use crate::description::{Description, LineWriter, Marks};
use crate::protocol::{Condition, DataItem, Lifetime};
use crate::service::View;
use crate::types::Index;

pub(crate) const CSV_NEEDS_TABLE: &str = "a CSV file holds one table: name it with --table";

/// Writes items in the form that `zraft data import` reads.
pub(crate) struct Exporter {
    pub(crate) writer: Writer,
    lines: LineWriter,
    /// For a CSV file, its path and what goes beside it.
    metadata: Option<(PathBuf, Metadata)>,
    items: u64,
    /// The rows that were left out, because their sessions mean nothing elsewhere.
    of_sessions: u64,
}

impl Exporter {
    pub(crate) fn new(file: &Path, columns: Option<Columns>, last_id: u64) -> Result<Self, Failure> {
        let is_file = file != Path::new(STANDARD);
        let table = columns.as_ref().and_then(Columns::table).filter(|_| is_file);
        let metadata = table.map(|it| (file.to_owned(), Metadata { table: it.to_owned(), marks: Marks::default() }));
        let writer = if is_file { Writer::to_file(file, columns)? } else { Writer::to_standard_output(columns) };
        Ok(Self { writer, lines: LineWriter::new(last_id), metadata, items: 0, of_sessions: 0 })
    }

    /// Begins an export in the format that the file's name implies. CSV needs a table of the description.
    pub(crate) fn of_view(
        file: &Path,
        view: &View,
        table: Option<&str>,
        has_conditions: bool,
    ) -> Result<Self, Failure> {
        let columns = match (Format::of_file(file), view.description().zip(table)) {
            (Format::Jsonl, _) => None,
            (Format::Csv, Some((description, table))) => Some(Columns::of_table(find_table(description, table)?)),
            (Format::Csv, None) => return Err(Failure::usage(CSV_NEEDS_TABLE)),
        };
        let last_id = view.last_id().map_err(|error| Failure::failed(format!("the state cannot be read: {error}")))?;
        Self::new(file, if has_conditions { columns.map(Columns::with_condition) } else { columns }, last_id)
    }

    pub(crate) fn write(&mut self, description: Option<&Description>, item: &DataItem) -> Result<(), Failure> {
        self.write_if(description.unwrap_or(&Description::default()), item, Condition::Always)
    }

    /// Writes an item that is to be imported only on a condition.
    pub(crate) fn write_if(
        &mut self,
        description: &Description,
        item: &DataItem,
        condition: Condition,
    ) -> Result<(), Failure> {
        if matches!(item, DataItem::Key { lifetime: Some(Lifetime::Session(_)), .. }) {
            self.of_sessions += 1;
            return Ok(());
        }

        let (mut json, marks) = self.lines.parts(description, item, condition);
        marks.add_to(&mut json);
        match &mut self.metadata {
            Some((_, metadata)) if self.items == 0 => metadata.marks = Marks { condition: None, ..marks },
            Some((_, metadata)) if metadata.marks.migration != marks.migration => {
                return Err(Failure::failed("only some of the rows have been through a migration: use JSON lines"));
            }
            _ => {}
        }
        self.items += 1;
        self.writer.write(&json)
    }

    pub(crate) fn show(&self, progress: &mut Progress) {
        if !self.writer.is_terminal() {
            progress.show(|| format!("{} rows and timers", self.items));
        }
    }

    /// Completes the export, and reports it as of an entry.
    pub(crate) fn finish(self, index: Index, output: Output) -> Result<(), Failure> {
        let Self { writer, metadata, items, of_sessions, .. } = self;
        let is_file = writer.is_file();
        writer.finish()?;
        if let Some((csv, metadata)) = metadata {
            let incomplete =
                |failure| Failure::unfinished(format!("{failure}; the CSV was written, but needs that file"));
            metadata.save(&csv).map_err(incomplete)?;
        }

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

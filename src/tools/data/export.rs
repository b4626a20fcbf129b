//! Writes exports, from a cluster or from a replayed state.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::cells::Columns;
use super::error::DataError;
use super::format::Format;
use super::metadata::Metadata;
use super::tables::find_table;
use super::writer::{Print, Writer};
use crate::description::{DataType, Description, LineWriter, Marks};
use crate::protocol::{Condition, Cursor, DataItem, Lifetime};
use crate::service::View;
use crate::types::Index;

/// Where an export goes.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'a> {
    File(&'a Path),
    Stream(Print),
}

/// Writes items in the form that an import reads.
pub(crate) struct Exporter {
    writer: Writer,
    lines: LineWriter,
    /// For a CSV file, its path and what goes beside it.
    metadata: Option<(PathBuf, Metadata)>,
    /// The latest line of JSON. It is held back, because the last one states the number of items.
    held: Option<Value>,
    exported: Exported,
}

/// What an export contains.
#[derive(Clone, Copy, Default)]
pub(crate) struct Exported {
    pub(crate) items: u64,
    /// The rows that were left out, because their sessions mean nothing elsewhere.
    pub(crate) of_sessions: u64,
    /// Where the streams of the tables continue.
    pub(crate) cursor: Option<Cursor>,
}

impl Exporter {
    /// Begins an export: as CSV if it has `columns`, and otherwise as JSON lines.
    pub(crate) fn new(destination: Destination<'_>, columns: Option<Columns>, last_id: u64) -> Result<Self, DataError> {
        let mut metadata = None;
        let writer = match destination {
            Destination::File(file) => {
                if let Some(table) = columns.as_ref().and_then(Columns::table) {
                    metadata = Some((file.to_owned(), Metadata { table: table.to_owned(), marks: Marks::default() }));
                }
                Writer::to_file(file, columns)?
            }
            Destination::Stream(print) => Writer::to_stream(print, columns),
        };
        Ok(Self { writer, lines: LineWriter::new(last_id), metadata, held: None, exported: Exported::default() })
    }

    /// Begins an export in the format that the file's name implies. CSV needs a table of the description.
    pub(crate) fn of_view(
        destination: Destination<'_>,
        view: &View,
        applied: Index,
        table: Option<&str>,
        has_conditions: bool,
    ) -> Result<Self, DataError> {
        let format = match destination {
            Destination::File(file) => Format::of_file(file),
            Destination::Stream(_) => Format::Jsonl,
        };
        let columns = match (format, view.description().zip(table)) {
            (Format::Jsonl, _) => None,
            (Format::Csv, Some((description, table))) => Some(Columns::of_table(find_table(description, table)?)),
            (Format::Csv, None) => return Err(DataError::CsvNeedsTable),
        };

        let last_id = view
            .exported_last_id(applied)
            .map_err(|error| DataError::Failed(format!("the state cannot be read: {error}")))?;
        Self::new(destination, if has_conditions { columns.map(Columns::with_condition) } else { columns }, last_id)
    }

    /// Makes the export state where the streams of its tables continue.
    pub(crate) fn with_cursor(mut self, cursor: Option<Cursor>) -> Self {
        self.exported.cursor = cursor;
        self
    }

    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    /// The numbers of items so far.
    pub(crate) fn exported(&self) -> Exported {
        self.exported
    }

    pub(crate) fn write(&mut self, description: Option<&Description>, item: &DataItem) -> Result<(), DataError> {
        self.write_if(description.unwrap_or(&Description::default()), item, Condition::Always)
    }

    /// Writes an item that is to be imported only on a condition.
    pub(crate) fn write_if(
        &mut self,
        description: &Description,
        item: &DataItem,
        condition: Condition,
    ) -> Result<(), DataError> {
        if matches!(item, DataItem::Key { lifetime: Some(Lifetime::Session(_)), .. }) {
            self.exported.of_sessions += 1;
            return Ok(());
        }

        let (mut json, mut marks) = self.lines.parts(description, item, condition);
        if self.exported.items == 0 {
            // An import recognizes the beginning of an export by this mark, which raw items lack.
            marks.ty.get_or_insert(DataType::Any);
        }
        marks.add_to(&mut json);
        match &mut self.metadata {
            Some((_, metadata)) if self.exported.items == 0 => metadata.marks = Marks { condition: None, ..marks },
            Some((_, metadata)) if metadata.marks.migration != marks.migration => {
                let reason = "only some of the rows have been through a migration: use JSON lines";
                return Err(DataError::Failed(reason.to_owned()));
            }
            _ => {}
        }
        self.exported.items += 1;
        let ready = if self.writer.is_csv() { Some(json) } else { self.held.replace(json) };
        ready.map_or(Ok(()), |line| self.writer.write(&line))
    }

    /// Completes the export. Only then does a file appear under its name.
    pub(crate) fn finish(mut self) -> Result<Exported, DataError> {
        let (items, cursor) = (Some(self.exported.items), self.exported.cursor.map(|cursor| cursor.to_string()));
        if let Some(mut last) = self.held {
            Marks { items, cursor: cursor.clone(), ..Marks::default() }.add_to(&mut last);
            self.writer.write(&last)?;
        }
        self.writer.finish()?;

        if let Some((csv, mut metadata)) = self.metadata {
            metadata.marks = Marks { items, cursor, ..metadata.marks };
            metadata.save(&csv).map_err(DataError::Metadata)?;
        }
        Ok(self.exported)
    }
}

//! Reads the items of a file to import.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use serde_json::{Value, json};

use super::cells::Columns;
use super::completeness::Completeness;
use super::csv;
use super::lines::Lines;
use crate::description::{DataType, Description, LineReader, Marks, Table, check_complexity, table_name};
use crate::interface::{MAX_EXACT_INTEGER, quoted};
use crate::protocol::{Condition, DataItem, ImportItem, MAX_DATA_WRITE_BYTES};

/// Numbers below this cannot be IDs, which follow the time.
const MIN_ID: u64 = 1 << 40;

/// How to read a file.
#[derive(Debug, Default)]
pub(crate) struct Options {
    /// The tables, kinds of timers and `TABLE.FIELD`s to leave out.
    pub(crate) drop: Vec<String>,
    /// The version of the rows that state none. By default it is that of their table.
    pub(crate) row_version: Option<u8>,
    /// Whether to accept items that were saved before a named migration.
    pub(crate) ignore_migrations: bool,
    /// Whether CSV comes from a program that neither guards text nor confuses the empty string with none.
    pub(crate) verbatim: bool,
    /// Whether to ignore the conditions of the items.
    pub(crate) overwrite: bool,
}

/// What a file holds, and which of it is imported.
#[derive(Clone)]
pub(crate) enum Layout<'a> {
    /// JSON lines.
    All,
    /// JSON lines of several tables, of which this one is imported.
    Only(&'a Table),
    /// JSON lines of any one table, which go into this one.
    Into(&'a Table),
    /// CSV, with the marks of all its rows.
    Csv(&'a Table, Marks),
}

/// A mistake in the file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mistake {
    pub(crate) line: u64,
    pub(crate) reason: String,
}

pub(crate) struct Items<'a, R> {
    lines: Lines<R>,
    description: &'a Description,
    options: &'a Options,
    layout: Layout<'a>,
    reader: LineReader<'a>,
    /// The columns and the separator of CSV.
    csv: Option<(Columns, char)>,
    /// How many items `--table` and `--drop` have left out.
    pub(crate) unselected: u64,
    /// The first line with each doubt. No text depends on a value, so there are few.
    doubts: BTreeMap<String, u64>,
    /// The highest number in a key of each table that could be an index of the log.
    highest_keys: BTreeMap<&'a str, u64>,
    completeness: Completeness,
}

impl<'a> Layout<'a> {
    /// Decides what `--table` means for a file of JSON lines. It ignores mistakes, which the next pass reports.
    pub(super) async fn of_lines(reader: impl Read, table: &'a Table) -> Result<Self, String> {
        let mut lines = Lines::new(reader)?;
        let mut others = BTreeSet::new();
        let mut has_table = false;
        while let Ok(Some(text)) = lines.next() {
            match parse_json(&text).ok().as_ref().and_then(table_name) {
                Some(name) if name == table.name => has_table = true,
                name if others.len() < 2 => others.extend(name),
                _ => {}
            }
            if has_table && !others.is_empty() {
                return Ok(Self::Only(table));
            }
            // Keeps the connection alive.
            tokio::task::coop::consume_budget().await;
        }
        if others.len() > 1 {
            return Err(format!("it has rows of several tables, but none of {}", table.name));
        }
        Ok(Self::Into(table))
    }
}

impl<'a, R: Read> Items<'a, R> {
    pub(crate) fn new(
        source: R,
        layout: Layout<'a>,
        description: &'a Description,
        options: &'a Options,
    ) -> Result<Self, Mistake> {
        let mut lines = Lines::new(source).map_err(|reason| Mistake { line: 1, reason })?;
        let mut doubts = Vec::new();
        let mut csv = None;
        let mut completeness = Completeness::default();
        if let Layout::Csv(table, marks) = &layout {
            completeness = Completeness::expecting(marks.items.unwrap_or(0));
            let mut table = Table::clone(table);
            table.row = marks.ty.clone().unwrap_or(table.row);
            let read = csv::read_header(&mut lines).and_then(|(header, separator)| {
                let columns = Columns::of_table(&table).with_condition().verbatim(options.verbatim);
                let is_dropped = |name: &str| options.drop.contains(&format!("{}.{name}", table.name));
                Ok((columns.named(&header, separator, is_dropped, &mut doubts)?, separator))
            });
            csv = Some(read.map_err(|reason| Mistake { line: lines.number, reason })?);
        }

        let mut reader = LineReader::new(description, &options.drop);
        reader.ignores_migrations = options.ignore_migrations;
        reader.row_version = options.row_version;
        let doubts = doubts.into_iter().map(|doubt| (doubt, lines.number)).collect();
        Ok(Self {
            lines,
            description,
            options,
            layout,
            reader,
            csv,
            unselected: 0,
            doubts,
            highest_keys: BTreeMap::new(),
            completeness,
        })
    }

    /// Returns the next item, with the line on which it begins.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, ImportItem)>, Mistake> {
        loop {
            let line = self.lines.number + 1;
            let Some(text) = self.lines.next().map_err(|reason| Mistake { line, reason })? else { return Ok(None) };
            let mut doubts = Vec::new();
            let item = self.parse(text, &mut doubts).map_err(|reason| Mistake { line, reason })?;
            for doubt in doubts {
                self.doubts.entry(doubt).or_insert(line);
            }
            if let Some(item) = item {
                return Ok(Some((line, item)));
            }
        }
    }

    /// How much of the file was read.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.lines.read_bytes
    }

    pub(super) fn is_csv(&self) -> bool {
        self.csv.is_some()
    }

    pub(super) fn last_id(&self) -> u64 {
        self.reader.last_id()
    }

    /// Whether an item is a row that the service must convert.
    pub(super) fn is_older_row(&self, item: &DataItem) -> bool {
        let DataItem::Key { key, value, .. } = item else { return false };
        let table = self.description.table_of(key).map(|(table, _)| table);
        table.zip(value.first()).is_some_and(|(table, version)| *version < table.version)
    }

    /// What might be wrong with the lines so far, for a cluster whose log has reached `index`.
    pub(super) fn warnings(&self, index: u64) -> Vec<String> {
        let doubts = self.doubts.iter().map(|(doubt, line)| format!("line {line}: {doubt}"));
        let ahead = self.highest_keys.iter().filter(|(_, key)| **key > index).map(|(table, key)| {
            format!(
                "the table {table} has keys up to {key}, and the cluster is at index {index}: if the service takes its \
                 keys from the context's index, new rows will replace imported ones, so have it take the next ID instead"
            )
        });
        let assumptions = self.reader.warnings().cloned();
        self.completeness.warning().into_iter().chain(doubts).chain(assumptions).chain(ahead).collect()
    }

    /// Returns `None` for a line that is blank or left out.
    fn parse(&mut self, text: String, doubts: &mut Vec<String>) -> Result<Option<ImportItem>, String> {
        let mut json = match &self.csv {
            Some((columns, separator)) => match csv::read_record(text, *separator, &mut self.lines)? {
                cells if cells.iter().all(|cell| cell.text.trim().is_empty()) => return Ok(None),
                cells => columns.item(&cells, doubts)?,
            },
            None if text.trim().is_empty() => return Ok(None),
            None => parse_json(&text)?,
        };
        self.completeness.add(&json);
        if !self.select(&mut json, doubts)? {
            self.unselected += 1;
            return Ok(None);
        }
        self.inspect_integers(&json, doubts);

        let Some(mut item) = self.reader.read(json).map_err(|error| error.to_string())? else {
            self.unselected += 1;
            return Ok(None);
        };
        if self.options.overwrite {
            item.condition = Condition::Always;
        }
        match item.size_bytes() {
            ..=MAX_DATA_WRITE_BYTES => Ok(Some(item)),
            bytes => Err(format!("it takes {bytes} bytes as stored, which is more than a row may")),
        }
    }

    /// Completes a line according to the layout, and returns whether it is imported.
    fn select(&mut self, json: &mut Value, doubts: &mut Vec<String>) -> Result<bool, String> {
        let is_unnamed_row = json.get("row").is_some() && json.get("table").is_none();
        match &mut self.layout {
            Layout::Csv(_, marks) => {
                marks.add_to(json);
                marks.ty = None;
            }
            Layout::Only(table) | Layout::Into(table) if is_unnamed_row => json["table"] = json!(table.name),
            Layout::Only(table) => return Ok(table_name(json).as_ref() == Some(&table.name)),
            Layout::Into(table) if json.get("row").is_some() && json["table"] != table.name => {
                let from = quoted(json["table"].as_str().unwrap_or_default());
                doubts.push(format!("the rows of {from} go into the table {}, and are not converted", table.name));
                json["table"] = json!(table.name);
                // They describe the other table.
                ["version", "type", "migration"].into_iter().for_each(|mark| json[mark] = Value::Null);
            }
            Layout::Into(table) => match table_name(json) {
                Some(name) if name != table.name && json.get("raw_key").is_some() => {
                    return Err(format!(
                        "a row of {} in base64 cannot go into the table {}",
                        quoted(&name),
                        table.name
                    ));
                }
                Some(_) => {}
                None => doubts.push("the file has timers or raw keys, which are imported despite --table".to_owned()),
            },
            Layout::All => {}
        }
        Ok(true)
    }

    /// Looks at the integers of a key or of a timer's data, which a service of the SDK 0.2.0 is not asked to read.
    fn inspect_integers(&mut self, json: &Value, doubts: &mut Vec<String>) {
        let description = self.description;
        let mut magnitudes = Vec::new();
        if let Some(table) = json["table"].as_str().and_then(|name| description.table(name)) {
            wide_integers(&json["key"], &table.key, &mut magnitudes);
            let takes_ids = self.last_id() > 0 || json.get("last_id").is_some();
            let limit = if takes_ids { MIN_ID } else { MAX_EXACT_INTEGER };
            let highest = self.highest_keys.entry(&table.name).or_default();
            *highest = magnitudes.iter().copied().filter(|it| *it <= limit).fold(*highest, u64::max);
        } else if let Some(kind) = json["timer"].as_str().and_then(|name| description.timer_kind(name)) {
            wide_integers(&json["data"], &kind.data, &mut magnitudes);
        }
        if magnitudes.iter().any(|it| *it > MAX_EXACT_INTEGER) {
            let doubt = "a key or a timer has an integer beyond 2^53, which TypeScript cannot read as t.int or t.uint";
            doubts.push(doubt.to_owned());
        }
    }
}

fn parse_json(text: &str) -> Result<Value, String> {
    check_complexity([text]).map_err(|error| error.to_string())?;
    serde_json::from_str(text.trim_start_matches('\u{feff}').trim_end()).map_err(|error| {
        let problem = error.to_string().replace("line 1 ", "");
        format!("expected one JSON object on each line, or --format csv: {problem}")
    })
}

/// Collects the magnitudes of the 64-bit integers in a value.
fn wide_integers(json: &Value, ty: &DataType, found: &mut Vec<u64>) {
    match (ty, json) {
        (DataType::U64 | DataType::S64, _) => {
            let number = json.as_number().and_then(|it| it.as_i128()).or_else(|| json.as_str()?.parse().ok());
            found.extend(number.and_then(|number| u64::try_from(number.unsigned_abs()).ok()));
        }
        (DataType::Option(ty), _) => wide_integers(json, ty, found),
        (DataType::List(ty), Value::Array(items)) => items.iter().for_each(|item| wide_integers(item, ty, found)),
        (DataType::Tuple(types), _) => (0..).zip(types).for_each(|(at, ty)| wide_integers(&json[at], ty, found)),
        (DataType::Record(fields), _) => fields.iter().for_each(|it| wide_integers(&json[&it.name], &it.ty, found)),
        _ => {}
    }
}

//! `zraft data import`. A file is read twice: first to find mistakes before anything is written.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use serde_json::json;
use twox_hash::XxHash3_128;

use super::arguments::{Format, STANDARD, Source, counted, find_table};
use super::cells::Columns;
use super::csv;
use super::lines::Lines;
use crate::cli::output::{Failure, Output};
use crate::cli::progress::{self, Progress};
use crate::client::DataWriter;
use crate::description::{Description, Table};
use crate::protocol::{DataItem, DataWrite, DataWritten, Lifetime, MAX_DATA_WRITE_BYTES};

/// Maximum number of items in one entry of the log, during which other calls wait.
const MAX_BATCH_ITEMS: usize = 2_000;

/// Maximum size of a batch of several items, in bytes.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// How many keys of a CSV file are remembered, to refuse their repetition.
const MAX_REMEMBERED_KEYS: usize = 100_000;

#[derive(Debug, Args)]
pub(in crate::cli) struct Import {
    #[command(flatten)]
    source: Source,
    /// The file to read; `-` is standard input.
    file: PathBuf,
    /// The table that the rows go into. CSV needs it. In JSON lines, it replaces the table that each line names.
    #[arg(long)]
    table: Option<String>,
    /// The format of the file. [default: csv if its name ends in .csv or .tsv, and otherwise jsonl]
    #[arg(long)]
    format: Option<Format>,
    /// Only check that each line has the right types.
    #[arg(long)]
    dry_run: bool,
}

/// A mistake in the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mistake {
    pub(super) line: u64,
    pub(super) reason: String,
}

/// Reads the items of a file.
pub(super) struct Items<'a, R> {
    lines: Lines<R>,
    description: &'a Description,
    table: Option<&'a Table>,
    /// The columns and the separator of CSV.
    csv: Option<(Columns, char)>,
    /// The lines of the first keys of CSV, by their hashes.
    lines_by_key: HashMap<u128, u64>,
}

/// The numbers of rows whose lifetimes have ended.
#[derive(Default)]
struct LeftOut {
    of_sessions: u64,
    expired: u64,
}

/// Sends items in batches.
struct Batches<'a> {
    source: &'a Source,
    writer: DataWriter,
    items: Vec<DataItem>,
    /// The line of each item.
    lines: Vec<u64>,
    bytes: usize,
    imported: u64,
}

impl Import {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let client = self.source.identity.client()?;
        let undescribed =
            "only a service with a description takes imports: the host does not know its types and indexes";
        let description = self.source.description(&client).await?.ok_or_else(|| Failure::failed(undescribed))?;
        let table = self.table.as_ref().map(|name| find_table(&description, name)).transpose()?;
        if self.dry_run || self.size_bytes().is_some() {
            let count = self.check(self.open(&description, table)?).await?;
            if self.dry_run {
                output.result(
                    format_args!("checked the types of {}, and found no mistake", counted(count as u64)),
                    &json!({ "items": count }),
                );
                return Ok(());
            }
        }
        let (writer, items, lines) = (self.source.peers.admin(&client).data_writer().await?, Vec::new(), Vec::new());
        let mut batches = Batches { source: &self.source, writer, items, lines, bytes: 0, imported: 0 };
        let LeftOut { of_sessions, expired } = self.send(self.open(&description, table)?, &mut batches).await?;
        let mut text = format!("imported {}", counted(batches.imported));
        if of_sessions > 0 {
            text.push_str(&format!(", and left out {of_sessions} that belonged to a session"));
        }
        if expired > 0 {
            text.push_str(&format!(", and left out {expired} whose expires_ms has passed"));
        }
        output.result(text, &json!({ "items": batches.imported, "of_sessions": of_sessions, "expired": expired }));
        Ok(())
    }

    /// `None` for a pipe, which can be read only once.
    fn size_bytes(&self) -> Option<u64> {
        let metadata = self.file.metadata().ok().filter(|it| it.is_file() && self.file != Path::new(STANDARD));
        metadata.map(|metadata| metadata.len())
    }

    fn open<'a>(
        &self,
        description: &'a Description,
        table: Option<&'a Table>,
    ) -> Result<Items<'a, Box<dyn Read>>, Failure> {
        let format = self.format.unwrap_or_else(|| Format::of_file(&self.file));
        if format == Format::Csv && table.is_none() {
            return Err(Failure::usage("a CSV file holds one table: name it with --table"));
        }
        let file = self.file.display();
        let reader: Box<dyn Read> = match File::open(&self.file) {
            _ if self.file == Path::new(STANDARD) => Box::new(io::stdin()),
            Ok(opened) => Box::new(opened),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Failure::absent(format!("there is no file {file}")));
            }
            Err(error) => return Err(Failure::usage(format!("cannot open {file}: {error}"))),
        };
        Items::new(reader, format, description, table).map_err(|mistake| self.failure(&mistake, 0))
    }

    async fn check(&self, mut items: Items<'_, impl Read>) -> Result<usize, Failure> {
        let (mut count, mut progress) = (0, Progress::begin());
        while items.next().map_err(|mistake| self.failure(&mistake, 0))?.is_some() {
            count += 1;
            if count % MAX_BATCH_ITEMS == 0 {
                progress.show(|| format!("checking: {}", self.position(&items)));
                // Keeps the connection alive.
                tokio::task::yield_now().await;
            }
        }
        Ok(count)
    }

    async fn send(&self, mut items: Items<'_, impl Read>, batches: &mut Batches<'_>) -> Result<LeftOut, Failure> {
        let (mut left_out, mut progress) = (LeftOut::default(), Progress::begin());
        let has_passed = |time_ms| {
            SystemTime::now().duration_since(UNIX_EPOCH).is_ok_and(|now| now.as_millis() >= u128::from(time_ms))
        };
        loop {
            let next = items.next();
            let has_room = matches!(&next, Ok(Some((_, item))) if batches.has_room_for(item));
            if !has_room {
                batches.send().await?.map_err(|mistake| self.failure(&mistake, batches.imported))?;
                progress.show(|| format!("importing: {}", self.position(&items)));
            }
            match next.map_err(|mistake| self.failure(&mistake, batches.imported))? {
                Some((_, DataItem::Key { lifetime: Some(Lifetime::Session(_)), .. })) => left_out.of_sessions += 1,
                Some((_, DataItem::Key { lifetime: Some(Lifetime::Until(time_ms)), .. })) if has_passed(time_ms) => {
                    left_out.expired += 1
                }
                Some((line, item)) => batches.add(line, item),
                None => return Ok(left_out),
            }
        }
    }

    fn position(&self, items: &Items<'_, impl Read>) -> String {
        let of_total = |total| progress::amount(items.lines.read_bytes, total);
        self.size_bytes().map_or_else(|| format!("line {}", items.lines.number), of_total)
    }

    fn failure(&self, Mistake { line, reason }: &Mistake, imported: u64) -> Failure {
        let what = format!("{}, line {line}: {reason}", self.file.display());
        match imported {
            0 => Failure::failed(format!("{what}; nothing was imported")),
            _ => Failure::unfinished(format!(
                "{what}; the lines before it were imported, and importing them again is safe"
            )),
        }
    }
}

impl<'a, R: Read> Items<'a, R> {
    pub(super) fn new(
        reader: R,
        format: Format,
        description: &'a Description,
        table: Option<&'a Table>,
    ) -> Result<Self, Mistake> {
        let mut lines = Lines::new(reader).map_err(|reason| Mistake { line: 1, reason })?;
        let csv = table.filter(|_| format == Format::Csv).map(|table| {
            let (header, separator) = csv::read_header(&mut lines)?;
            Ok((Columns::of_table(table).named(&header, separator)?, separator))
        });
        let csv = csv.transpose().map_err(|reason| Mistake { line: lines.number, reason })?;
        Ok(Self { lines, description, table, csv, lines_by_key: HashMap::new() })
    }

    /// Returns the next item, with the line on which it begins.
    pub(super) fn next(&mut self) -> Result<Option<(u64, DataItem)>, Mistake> {
        loop {
            let line = self.lines.number + 1;
            let Some(text) = self.lines.next().map_err(|reason| Mistake { line, reason })? else { return Ok(None) };
            if let Some(item) = self.parse(text).map_err(|reason| Mistake { line, reason })? {
                return self.check_repetition(&item, line).map(|()| Some((line, item)));
            }
        }
    }

    /// Finds a row that was copied in a spreadsheet and has kept its key.
    fn check_repetition(&mut self, item: &DataItem, line: u64) -> Result<(), Mistake> {
        let (DataItem::Key { key, .. }, Some(_)) = (item, &self.csv) else { return Ok(()) };
        let hash = XxHash3_128::oneshot(key);
        if let Some(earlier) = self.lines_by_key.get(&hash) {
            return Err(Mistake { line, reason: format!("it has the same key as line {earlier}") });
        }
        if self.lines_by_key.len() < MAX_REMEMBERED_KEYS {
            self.lines_by_key.insert(hash, line);
        }
        Ok(())
    }

    /// Returns `None` for a blank line.
    fn parse(&mut self, text: String) -> Result<Option<DataItem>, String> {
        let mut json = match &self.csv {
            Some((columns, separator)) => match csv::read_record(text, *separator, &mut self.lines)? {
                cells if cells.iter().all(|cell| cell.trim().is_empty()) => return Ok(None),
                cells => columns.item(&cells)?,
            },
            None if text.trim().is_empty() => return Ok(None),
            None => serde_json::from_str(text.trim_start_matches('\u{feff}').trim_end()).map_err(|error| {
                let problem = error.to_string().replace("line 1 ", "");
                format!("expected one JSON object on each line, or --format csv: {problem}")
            })?,
        };
        if let Some((table, object)) = self.table.zip(json.as_object_mut()).filter(|(_, it)| it.contains_key("row")) {
            object.insert("table".to_owned(), json!(table.name));
        }
        let item = self.description.item_from_json(&json).map_err(|error| error.to_string())?;
        match item.size_bytes() {
            ..=MAX_DATA_WRITE_BYTES => Ok(Some(item)),
            bytes => Err(format!("it takes {bytes} bytes as stored, which is more than a row may")),
        }
    }
}

impl Batches<'_> {
    fn has_room_for(&self, item: &DataItem) -> bool {
        self.items.len() < MAX_BATCH_ITEMS && self.bytes + item.size_bytes() <= MAX_BATCH_BYTES
    }

    fn add(&mut self, line: u64, item: DataItem) {
        self.bytes += item.size_bytes();
        self.items.push(item);
        self.lines.push(line);
    }

    /// Imports the batch, or all of it that precedes the first item that is refused.
    async fn send(&mut self) -> Result<Result<(), Mistake>, Failure> {
        let (mut items, lines) = (std::mem::take(&mut self.items), std::mem::take(&mut self.lines));
        self.bytes = 0;
        let mut result = Ok(());
        while !items.is_empty() {
            let written = self.writer.write(&DataWrite::Import(items.clone()), self.source.timeout()).await;
            let advice = format!("the lines before line {} were imported, and importing them again is safe", lines[0]);
            let written = written.map_err(|error| match self.imported {
                0 => Failure::from(error),
                _ => Failure::unfinished(error.to_string()).with_advice(&advice),
            })?;
            let DataWritten::Refused { item, reason } = written else {
                self.imported += items.len() as u64;
                break;
            };
            let position = item.and_then(|item| usize::try_from(item).ok()).filter(|at| *at < items.len()).unwrap_or(0);
            result = Err(Mistake { line: lines[position], reason });
            items.truncate(position);
        }
        Ok(result)
    }
}

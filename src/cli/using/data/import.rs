//! `zraft data import`. A file is read twice: first to find mistakes before anything is written.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use super::arguments::{Format, STANDARD, Source, counted, find_table};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress::{self, Progress};
use crate::client::{DataWriter, MembershipError};
use crate::data::batches::{Batches, KeyLines, Stop, Totals};
use crate::data::export::CSV_NEEDS_TABLE;
use crate::data::items::{Items, Layout, Mistake, Options};
use crate::data::metadata::Metadata;
use crate::description::{Description, Marks, Table};
use crate::machine::issued_at_most;
use crate::protocol::{Condition, DataItem, DataWrite, DataWritten, ImportItem, Imported, Lifetime, RequestError};
use crate::sys::clock::wall_clock_ms;

#[derive(Debug, Args)]
pub(in crate::cli) struct Import {
    #[command(flatten)]
    source: Source,
    /// The file to read; `-` is standard input.
    file: PathBuf,
    /// The table that the rows go into. CSV needs it. Of a file with several tables, only this one is imported.
    #[arg(long)]
    table: Option<String>,
    /// The format of the file. [default: csv if its name ends in .csv or .tsv, and otherwise jsonl]
    #[arg(long)]
    format: Option<Format>,
    /// Only check that each line has the right types.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    options: Options,
}

/// What the first pass has found.
#[derive(Default)]
pub(super) struct Checked {
    count: u64,
    keys: KeyLines,
    has_conditions: bool,
    has_older_rows: bool,
    last_id: u64,
    pub(super) warnings: Vec<String>,
}

/// The numbers of items that were not sent.
#[derive(Default)]
struct LeftOut {
    of_sessions: u64,
    expired: u64,
    unselected: u64,
}

impl Import {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let client = self.source.identity.client()?;
        let (file, size_bytes) = self.open()?;
        let admin = self.source.peers.admin(&client);
        let tables = admin.tables(0, self.source.timeout()).await?;
        let undescribed =
            "only a service with a description takes imports: the host does not know its types and indexes";
        let description = tables.description.ok_or_else(|| Failure::failed(undescribed))?;

        let layout = self.layout(&file, &description).await?;
        let unfit = |mistake| self.failure(Stop::Refused(mistake), &Totals::default());
        let read = || Items::new(self.rewound(&file)?, layout.clone(), &description, &self.options).map_err(unfit);
        let is_csv = matches!(layout, Layout::Csv(..));
        let checked = check(read()?, is_csv, size_bytes, tables.index.0).await.map_err(unfit)?;
        checked.warnings.iter().for_each(|warning| complain(format_args!("warning: {warning}")));
        if self.dry_run {
            let text = format!("checked the types of {}, and found no mistake", counted(checked.count));
            output.result(text, &json!({ "items": checked.count }));
            return Ok(());
        }

        let mut writer = admin.data_writer().await?;
        writer.expect_migrations(&description);
        let is_current = self.begin(&mut writer, &checked).await?;
        let write = async |items: &[ImportItem]| {
            if is_current {
                writer.import(items, 0, self.source.timeout()).await
            } else {
                self.write_unchecked(&mut writer, items).await
            }
        };
        let mut items = read()?;
        let mut left_out = LeftOut::default();
        let mut progress = Progress::begin();
        let lines = std::iter::from_fn(|| {
            progress.show(|| format!("importing: {}", progress::amount(items.lines.read_bytes, size_bytes)));
            items.next().transpose()
        });
        let lines = lines.filter(|line| !line.as_ref().is_ok_and(|(_, it)| left_out.count_if_ended(&it.item)));
        let (totals, result) = Batches::new(&description, checked.keys, write).import(lines).await;
        drop(progress);

        totals.skips.iter().for_each(|Mistake { line, reason }| complain(format_args!("note: line {line}: {reason}")));
        if totals.made_permanent > 0 {
            let count = totals.made_permanent;
            complain(format_args!(
                "note: {count} of the rows no longer expire, because the file gives them no expires_ms"
            ));
        }
        result.map_err(|stop| self.failure(stop, &totals))?;
        report(&totals, &LeftOut { unselected: items.unselected, ..left_out }, output);
        Ok(())
    }

    /// Returns the file with its size. A pipe is copied to a temporary file, since it can be read only once.
    fn open(&self) -> Result<(File, u64), Failure> {
        let name = self.file.display();
        let mut pipe: Box<dyn Read> = match File::open(&self.file) {
            _ if self.file == Path::new(STANDARD) => Box::new(io::stdin()),
            Ok(file) => match file.metadata() {
                Ok(metadata) if metadata.is_file() => return Ok((file, metadata.len())),
                _ => Box::new(file),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Failure::absent(format!("there is no file {name}")));
            }
            Err(error) => return Err(Failure::usage(format!("cannot open {name}: {error}"))),
        };
        let copied =
            tempfile::tempfile().and_then(|mut copy| io::copy(&mut pipe, &mut copy).map(|bytes| (copy, bytes)));
        copied.map_err(|error| Failure::failed(format!("cannot copy {name} to a file in $TMPDIR: {error}")))
    }

    fn rewound<'a>(&self, mut file: &'a File) -> Result<&'a File, Failure> {
        file.rewind().map_err(|error| Failure::failed(format!("cannot read {}: {error}", self.file.display())))?;
        Ok(file)
    }

    async fn layout<'a>(&self, file: &File, description: &'a Description) -> Result<Layout<'a>, Failure> {
        let table = self.table.as_ref().map(|name| find_table(description, name)).transpose()?;
        match (self.format.unwrap_or_else(|| Format::of_file(&self.file)), table) {
            (Format::Csv, None) => Err(Failure::usage(CSV_NEEDS_TABLE)),
            (Format::Csv, Some(table)) => {
                self.warn_if_cut_off(file);
                Ok(Layout::Csv(table, self.marks_of_csv(table)?))
            }
            (Format::Jsonl, None) => Ok(Layout::All),
            (Format::Jsonl, Some(table)) => Layout::of_lines(self.rewound(file)?, table)
                .await
                .map_err(|reason| Failure::failed(format!("{}: {reason}; nothing was imported", self.file.display()))),
        }
    }

    /// A line of CSV can still be valid without its end, and then has another value in its last cell.
    fn warn_if_cut_off(&self, mut file: &File) {
        let mut last = [0];
        let read = file.seek(SeekFrom::End(-1)).and_then(|_| file.read_exact(&mut last));
        // Zero is the second byte of a line break in UTF-16.
        if read.is_ok() && !b"\n\r\0".contains(&last[0]) && Metadata::path(&self.file).exists() {
            complain("warning: unlike the export, the file does not end with a line break, so it might be cut off");
        }
    }

    fn marks_of_csv(&self, table: &Table) -> Result<Marks, Failure> {
        let Some(Metadata { table: name, marks }) = Metadata::load(&self.file)? else {
            return match self.options.row_version {
                Some(version) if version < table.version => Err(Failure::failed(format!(
                    "rows of version {version} can only be converted with their type, and there is no {}: copy it from \
                     the export; nothing was imported",
                    Metadata::path(&self.file).display()
                ))),
                _ => Ok(Marks::default()),
            };
        };
        match (marks.version.filter(|_| name == table.name), self.options.row_version) {
            // Other rows may have been saved under the file's name since, and must not be converted twice.
            (Some(version), None) if version < table.version => Err(Failure::failed(format!(
                "{} says that the rows have version {version}, and the table {name} has version {}: convert them with \
                 --row-version {version}; nothing was imported",
                Metadata::path(&self.file).display(),
                table.version
            ))),
            (Some(version), given) if given.is_none_or(|given| given == version) => {
                Ok(Marks { ty: marks.ty.filter(|_| version != table.version), ..marks })
            }
            _ => Ok(Marks { last_id: marks.last_id, ..Marks::default() }),
        }
    }

    /// Raises the service's IDs before any row arrives. Returns false if the cluster has only the import of version 0.2.0.
    async fn begin(&self, writer: &mut DataWriter, checked: &Checked) -> Result<bool, Failure> {
        match writer.import(&[], checked.last_id, self.source.timeout()).await {
            Ok(Imported::Refused { reason, .. }) => Err(Failure::failed(format!("{reason}; nothing was imported"))),
            Ok(_) => Ok(true),
            Err(MembershipError::Failed(RequestError::Invalid { reason })) if checked.has_conditions => {
                Err(Failure::failed(format!(
                    "the cluster cannot protect newer writes from this file ({reason}); --overwrite imports it anyway"
                )))
            }
            Err(MembershipError::Failed(RequestError::Invalid { reason })) if checked.has_older_rows => {
                Err(Failure::failed(format!(
                    "the cluster cannot convert the older rows of this file ({reason}); nothing was imported"
                )))
            }
            Err(MembershipError::Failed(RequestError::Invalid { reason })) => {
                complain(format_args!("warning: the service neither reads nor converts the rows first ({reason})"));
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn write_unchecked(
        &self,
        writer: &mut DataWriter,
        items: &[ImportItem],
    ) -> Result<Imported, MembershipError> {
        let write = DataWrite::Import(items.iter().map(|it| it.item.clone()).collect());
        Ok(match writer.write(&write, self.source.timeout()).await? {
            DataWritten::Refused { item, reason } => {
                Imported::Refused { item: item.filter(|at| *at < items.len() as u64), reason }
            }
            _ => Imported::Done { skipped_count: 0, skipped: Vec::new(), made_permanent: 0 },
        })
    }

    fn failure(&self, stop: Stop, totals: &Totals) -> Failure {
        let imported = |before: &str| match totals.abandoned {
            0 => format!("the lines before {before} were imported, and importing them again is safe"),
            count => format!(
                "the file was imported in part, without {} that need unique keys of other rows, and importing it again \
                 is safe",
                counted(count as u64)
            ),
        };
        match stop {
            Stop::Failed(_, error) if totals.imported == 0 => Failure::from(*error),
            Stop::Failed(line, error) => {
                Failure::unfinished(error.to_string()).with_advice(&imported(&format!("line {line}")))
            }
            Stop::Refused(Mistake { line, reason }) => {
                let what = format!("{}, line {line}: {reason}", self.file.display());
                match totals.imported {
                    0 => Failure::failed(format!("{what}; nothing was imported")),
                    _ => Failure::unfinished(format!("{what}; {}", imported("it"))),
                }
            }
        }
    }
}

/// Reads a whole file, for a cluster whose log has reached `index`.
pub(super) async fn check(
    mut items: Items<'_, impl Read>,
    is_csv: bool,
    size_bytes: u64,
    index: u64,
) -> Result<Checked, Mistake> {
    let mut checked = Checked::default();
    let mut duplicate = None;
    let mut progress = Progress::begin();
    while let Some((line, ImportItem { item, condition })) = items.next()? {
        if let Some(earlier) = checked.keys.add(line, &item) {
            let reason = format!("it has the same key as line {earlier}");
            // A row was copied in a spreadsheet, and has kept its key.
            if is_csv {
                return Err(Mistake { line, reason });
            }
            duplicate
                .get_or_insert_with(|| format!("line {line}: {reason}, and only the last line of a key is stored"));
        }
        checked.count += 1;
        checked.has_conditions |= condition != Condition::Always;
        checked.has_older_rows |= items.is_older_row(&item);

        progress.show(|| format!("checking: {}", progress::amount(items.lines.read_bytes, size_bytes)));
        // Keeps the connection alive.
        tokio::task::coop::consume_budget().await;
    }

    let last_id = items.last_id();
    let now_ms = wall_clock_ms();
    let far_ahead = (last_id > issued_at_most(0, now_ms, now_ms)).then(|| {
        format!(
            "the last_id {last_id} is far ahead of the clock, and the service continues above it: a cluster that is \
             restored to a moment before this import issues lower IDs again"
        )
    });
    // A deletion leaves no trace in the state, so only the history can show it.
    let redeleted = checked.has_conditions.then(|| {
        "the conditions of this file compare values, so it also restores a row that was written and deleted again after \
         the entry of its export: `zraft replay --from ENTRY --deleted -` lists the rows that were deleted since"
            .to_owned()
    });
    let warnings = duplicate.into_iter().chain(items.warnings(index)).chain(far_ahead).chain(redeleted).collect();
    Ok(Checked { last_id, warnings, ..checked })
}

impl LeftOut {
    /// Returns whether the item's lifetime has ended.
    fn count_if_ended(&mut self, item: &DataItem) -> bool {
        match item {
            DataItem::Key { lifetime: Some(Lifetime::Session(_)), .. } => self.of_sessions += 1,
            DataItem::Key { lifetime: Some(Lifetime::Until(time_ms)), .. } if *time_ms <= wall_clock_ms() => {
                self.expired += 1
            }
            _ => return false,
        }
        true
    }
}

fn report(totals: &Totals, left_out: &LeftOut, output: Output) {
    let mut text = format!("imported {}", counted(totals.imported));
    let mut json = json!({ "items": totals.imported, "made_permanent": totals.made_permanent });
    for (key, count, why) in [
        ("of_sessions", left_out.of_sessions, "that belonged to a session"),
        ("expired", left_out.expired, "whose expires_ms has passed"),
        ("unselected", left_out.unselected, "because of --table or --drop"),
        ("skipped", totals.skipped, "in favor of newer writes"),
    ] {
        json[key] = json!(count);
        text.extend((count > 0).then(|| format!(", and left out {count} {why}")));
    }
    output.result(text, &json);
}

//! `zraft data import`. A file is read twice: first to find mistakes before anything is written.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use super::arguments::{STANDARD, Source, counted};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress::{Progress, amount};
use crate::client::{DataWriter, MembershipError};
use crate::protocol::{DataItem, DataWrite, DataWritten, ImportItem, Imported, Lifetime, RequestError};
use crate::sys::clock::wall_clock_ms;
use crate::tools::data::{
    Batches, Checked, DataError, Format, Input, Items, Mistake, Options, Stop, Totals, check, find_table,
};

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
    flags: Flags,
}

/// The flags that say how to read a file.
#[derive(Debug, Args)]
struct Flags {
    /// Leave out this table or kind of timer, or a `TABLE.FIELD` that the service lacks. Can be repeated.
    #[arg(long, value_name = "NAME")]
    drop: Vec<String>,
    /// The version of the rows that state none, as in CSV. [default: that of their table]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    row_version: Option<u8>,
    /// Accept items that were saved before a named migration, which does not run for them.
    #[arg(long)]
    ignore_migrations: bool,
    /// Read CSV as databases and programs write it: apostrophes stay, and "" is the empty string instead of none.
    #[arg(long)]
    verbatim: bool,
    /// Ignore the conditions in a file of `zraft replay --deleted`, and so replace newer writes.
    #[arg(long)]
    overwrite: bool,
}

impl Flags {
    fn options(&self) -> Options {
        let Self { row_version, ignore_migrations, verbatim, overwrite, .. } = *self;
        Options { drop: self.drop.clone(), row_version, ignore_migrations, verbatim, overwrite }
    }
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
        let input = self.open()?;
        let admin = self.source.peers.admin(&client);
        let of_backend = "the cluster runs a backend, which takes no imports: change its state with its own commands, or \
                          restore a backup with `zraft create --from`";
        let tables = self.source.tables(&client).await?.ok_or_else(|| Failure::failed(of_backend))?;
        let undescribed =
            "only a service with a description takes imports: the host does not know its types and indexes";
        let description = tables.description.ok_or_else(|| Failure::failed(undescribed))?;

        let table = self.table.as_ref().map(|name| find_table(&description, name)).transpose()?;
        let format = self.format.unwrap_or_else(|| Format::of_file(&self.file));
        let options = self.flags.options();
        let layout = input.layout(format, table, &options).await?;

        let unfit = |mistake| self.failure(Stop::Refused(mistake), &Totals::default());
        let read = || Items::new(input.rewound()?, layout.clone(), &description, &options).map_err(unfit);
        let mut checked =
            check(read()?, tables.index.0, progress_of("checking", input.size_bytes)).await.map_err(unfit)?;
        checked.warnings.extend(input.warning_of_cut_line(format));
        checked.warnings.iter().for_each(|warning| warn(warning));
        if self.dry_run {
            let count = counted(checked.count);
            let text = format!("checked the types of {count}; the cluster checks the rest during the import");
            output.result(text, &json!({ "items": checked.count, "warnings": checked.warnings }));
            return Ok(());
        }

        let mut writer = admin.data_writer().await?;
        writer.expect_migrations(&description);
        let is_current = self.begin(&mut writer, &mut checked).await?;
        let write = async |items: &[ImportItem]| {
            if is_current {
                writer.import(items, 0, self.source.timeout()).await
            } else {
                self.write_unchecked(&mut writer, items).await
            }
        };
        let mut items = read()?;
        let mut left_out = LeftOut::default();
        let mut progress = progress_of("importing", input.size_bytes);
        let lines = std::iter::from_fn(|| {
            progress(items.read_bytes());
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
        report(&totals, &LeftOut { unselected: items.unselected, ..left_out }, &checked.warnings, output);
        Ok(())
    }

    fn open(&self) -> Result<Input, DataError> {
        if self.file == Path::new(STANDARD) { Input::copy_of(&self.file, io::stdin()) } else { Input::open(&self.file) }
    }

    /// Raises the service's IDs before any row arrives. Returns false if the cluster has only the import of version 0.2.0.
    async fn begin(&self, writer: &mut DataWriter, checked: &mut Checked) -> Result<bool, Failure> {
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
                let warning = format!("the service neither reads nor converts the rows first ({reason})");
                warn(&warning);
                checked.warnings.push(warning);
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

/// Returns a function that shows how much of the file was read.
fn progress_of(work: &'static str, size_bytes: u64) -> impl FnMut(u64) {
    let mut progress = Progress::begin();
    move |read_bytes| progress.show(|| format!("{work}: {}", amount(read_bytes, size_bytes)))
}

fn warn(problem: &str) {
    complain(format_args!("warning: {problem}"));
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

fn report(totals: &Totals, left_out: &LeftOut, warnings: &[String], output: Output) {
    let mut text = format!("imported {}", counted(totals.imported));
    let mut json = json!({ "items": totals.imported, "made_permanent": totals.made_permanent, "warnings": warnings });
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

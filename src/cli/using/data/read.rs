//! The commands that read data.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::future::OptionFuture;
use serde_json::json;

use super::arguments::{STANDARD, Source};
use super::{backend, export};
use crate::cli::common::output::{Failure, Output, complain, print_text};
use crate::cli::common::printable::in_line;
use crate::cli::common::progress::Progress;
use crate::cli::common::runtime::block_on;
use crate::cli::common::signals::Signals;
use crate::cli::common::units::size;
use crate::client::{Client, ClusterAdmin, DataDownload};
use crate::description::{DataType, Description, Table, prefix_of};
use crate::protocol::{DataItem, DataRead, TableSize, TimerPage};
use crate::tools::data::{Columns, DataError, Exporter, Format, Writer, encode_key, find_table};

#[derive(Debug, Args)]
pub(in crate::cli) struct Tables {
    #[command(flatten)]
    source: Source,
}

impl Tables {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let Source { peers, identity, .. } = &self.source;
        let tables = peers.admin(&identity.client()?).tables(u64::MAX, self.source.timeout()).await?;
        for TableSize { name, rows, bytes, .. } in &tables.sizes {
            let table = tables.description.as_ref().and_then(|description| description.table(name));
            let mut lines = vec![format!("{}: {rows} rows, {}", in_line(name.as_bytes()), size(*bytes))];
            lines.extend(table.into_iter().flat_map(describe));
            let json =
                json!({ "table": name, "rows": rows, "bytes": bytes, "index": tables.index.0, "description": table });
            output.result(lines.join("\n  "), &json);
        }
        if tables.description.is_none() {
            output.say("the service has no description, so these names are guessed from its keys");
        }
        Ok(())
    }
}

fn describe(table: &Table) -> Vec<String> {
    let row = match &table.row {
        DataType::Record(fields) => {
            let fields: Vec<_> = fields.iter().map(|field| format!("{}: {}", field.name, field.ty)).collect();
            format!("{{{}}}", fields.join(", "))
        }
        other => other.to_string(),
    };
    let mut lines = vec![format!("key    {}", table.key), format!("row    {row}, version {}", table.version)];
    for index in &table.indexes {
        let unique = if index.unique { ", unique" } else { "" };
        lines.push(format!("index  {} on ({}){unique}", index.name, index.fields.join(", ")));
    }
    lines.extend(table.computed_indexes.iter().map(|index| format!("index  {}, computed", index.name)));
    lines
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Get {
    #[command(flatten)]
    source: Source,
    /// The table's name.
    table: String,
    /// The row's key in JSON, such as `7` or `["acme", 7]`. A string needs no quotes.
    #[arg(allow_hyphen_values = true)]
    key: String,
    /// How to print it.
    #[arg(long, default_value = "jsonl")]
    format: Format,
}

impl Get {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.source.identity.client()?;
        let selection = Selection::of(&self.source, &client, &self.table).await?;
        let start = encode_key(selection.table()?, &self.key, Table::store_key)?;
        let end = Some([&start[..], &[0]].concat().into());
        let read = DataRead::Keys { start, end, is_reversed: false, limit: 1 };
        let mut writer = Writer::to_stream(print_text, selection.columns(self.format)?);
        let copied = copy(selection.read(&self.source, &client, read).await?, &mut writer).await?;
        writer.finish()?;
        match copied {
            0 => Err(Failure::absent(format!("the table {} has no row {}", self.table, self.key))),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Scan {
    #[command(flatten)]
    source: Source,
    /// The table's name.
    table: String,
    /// Only keys that begin so: the start of a string, or the first parts of a tuple, such as `acme` or `["acme", 7]`.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true, conflicts_with_all = ["from", "to"])]
    prefix: Option<String>,
    /// Only this key and higher ones.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    from: Option<String>,
    /// Only keys below this one.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    to: Option<String>,
    /// Begin with the highest key.
    #[arg(long)]
    reverse: bool,
    /// Print at most this many rows. [default: all]
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// How to print them.
    #[arg(long, default_value = "jsonl")]
    format: Format,
}

impl Scan {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.source.identity.client()?;
        let selection = Selection::of(&self.source, &client, &self.table).await?;
        let encode = |key: &Option<String>| {
            let Some(key) = key else { return Ok(None) };
            encode_key(selection.table()?, key, Table::store_prefix).map(Some).map_err(Failure::from)
        };
        let prefix = encode(&self.prefix)?.unwrap_or_else(|| prefix_of(&self.table).into());
        let end = encode(&self.to)?.or_else(|| DataRead::end_of(&prefix));
        let start = encode(&self.from)?.unwrap_or(prefix);
        let limit = self.limit.unwrap_or(u64::MAX);
        let read = DataRead::Keys { start, end, is_reversed: self.reverse, limit };

        let mut writer = Writer::to_stream(print_text, selection.columns(self.format)?);
        copy(selection.read(&self.source, &client, read).await?, &mut writer).await?;
        Ok(writer.finish()?)
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Timers {
    #[command(flatten)]
    source: Source,
    /// Only timers whose names sort after this one.
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Print at most this many timers. [default: all]
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// How to print them.
    #[arg(long, default_value = "jsonl")]
    format: Format,
}

impl Timers {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.source.identity.client()?;
        let read = DataRead::Timers { after: self.after, limit: self.limit.unwrap_or(u64::MAX) };
        let download = self.source.read(&client, read).await?;
        let mut writer = Writer::to_stream(print_text, (self.format == Format::Csv).then(Columns::of_timers));
        copy(download, &mut writer).await?;
        Ok(writer.finish()?)
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Export {
    #[command(flatten)]
    source: Source,
    /// The file to write; `-` is standard output. It appears only when it is complete.
    #[arg(default_value = STANDARD)]
    file: PathBuf,
    /// Export only this table. CSV needs it.
    #[arg(long)]
    table: Option<String>,
    /// The format of the file. [default: csv if its name ends in .csv or .tsv, and otherwise jsonl]
    #[arg(long)]
    format: Option<Format>,
}

impl Export {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let format = self.format.unwrap_or_else(|| Format::of_file(&self.file));
        if block_on(async { self.source.tables(&self.source.identity.client()?).await })?.is_some() {
            return block_on(self.export_items(format, output));
        }
        export::check_for_backend(self.table.is_some(), format)?;
        backend::export(&self.source, &self.file, output)
    }

    async fn export_items(self, format: Format, output: Output) -> Result<(), Failure> {
        let client = self.source.identity.client()?;
        let (admin, timeout) = (self.source.peers.admin(&client), self.source.timeout());
        let (columns, mut download) = match (&self.table, format) {
            (Some(table), format) => {
                let selection = Selection::of(&self.source, &client, table).await?;
                let read = DataRead::prefix(&prefix_of(table), u64::MAX);
                (selection.columns(format)?, selection.check(admin.read_data_with_cursor(read, timeout).await?)?)
            }
            (None, Format::Jsonl) => (None, admin.read_data_with_cursor(DataRead::All, timeout).await?),
            (None, Format::Csv) => return Err(DataError::CsvNeedsTable.into()),
        };

        // It is read after the state, so it covers all IDs in that.
        let last_id = admin.last_id(timeout).await?;
        if let Some(description) = download.description().filter(|_| self.table.is_none()) {
            warn_of_omitted_calls(&admin, description, timeout).await?;
        }
        let exporter = Exporter::new(export::destination(&self.file), columns, last_id)?;
        let mut exporter = exporter.with_cursor(download.cursor());
        let index = download.index();
        let mut progress = export::progress();

        // Returning removes the unfinished file. Standard output can block, so signals must stay able to end that.
        let mut signals = exporter.writer().is_file().then(Signals::listen_with_hangup).transpose()?;
        let copying = async {
            while let Some(items) = next_items(&mut download, exporter.writer()).await? {
                items.iter().try_for_each(|item| exporter.write(download.description(), item))?;
                progress(&exporter);
            }
            Ok::<(), Failure>(())
        };
        tokio::select! {
            copied = copying => copied?,
            Some(()) = OptionFuture::from(signals.as_mut().map(Signals::received)) => {
                return Err(Failure::failed("interrupted: nothing was saved"));
            }
        };
        drop(progress);
        export::finish(exporter, index, output)
    }
}

/// Warns of the requests and webhooks whose handlers have yet to run. Each of them has a timer.
async fn warn_of_omitted_calls(
    admin: &ClusterAdmin,
    description: &Description,
    timeout: Duration,
) -> Result<(), Failure> {
    for kind in description.timers.iter().filter(|kind| kind.endpoint.is_some() || kind.webhook.is_some()) {
        let prefix = format!("{}/", kind.name);
        let page = TimerPage { after: Some(prefix.clone()), only_failing: false, limit: 1 };
        if admin.timers(&page, timeout).await?.iter().any(|timer| timer.name.starts_with(&prefix)) {
            let what = if kind.endpoint.is_some() { "pending requests" } else { "unhandled webhooks" };
            let kind = in_line(kind.name.as_bytes());
            complain(format_args!("warning: the export omits the {what} of the kind {kind}; a backup has them"));
        }
    }
    Ok(())
}

/// The table that a command reads. `None` if the service does not describe it.
struct Selection(Option<Table>);

impl Selection {
    async fn of(source: &Source, client: &Client, name: &str) -> Result<Self, Failure> {
        let tables = source.peers.admin(client).tables(0, source.timeout()).await?;
        match &tables.description {
            Some(description) if description.table(name).is_some() => Ok(Self(description.table(name).cloned())),
            _ if tables.sizes.iter().any(|size| size.name == name) => Ok(Self(None)),
            Some(description) => find_table(description, name).map(|_| Self(None)).map_err(Failure::from),
            None => Err(Failure::absent(format!("the service has no keys under the name {name}"))),
        }
    }

    fn table(&self) -> Result<&Table, Failure> {
        let unknown = "the service does not describe this table, so its types are unknown: scan it as JSON lines";
        self.0.as_ref().ok_or_else(|| Failure::usage(unknown))
    }

    fn columns(&self, format: Format) -> Result<Option<Columns>, Failure> {
        (format == Format::Csv).then(|| self.table().map(Columns::of_table)).transpose()
    }

    async fn read(&self, source: &Source, client: &Client, read: DataRead) -> Result<DataDownload, Failure> {
        self.check(source.read(client, read).await?)
    }

    /// Fails unless the download has the table as it was selected.
    fn check(&self, download: DataDownload) -> Result<DataDownload, Failure> {
        match &self.0 {
            Some(table) if download.description().and_then(|now| now.table(&table.name)) != Some(table) => {
                Err(Failure::failed("an upgrade has just changed the table: try again"))
            }
            _ => Ok(download),
        }
    }
}

/// Returns the next items, unless the reader of the output has left.
async fn next_items(download: &mut DataDownload, writer: &Writer) -> Result<Option<Vec<DataItem>>, Failure> {
    // The connection must stay alive, although a fast node always has the next part ready.
    tokio::task::yield_now().await;
    let advice = if writer.is_file() { "nothing was saved" } else { "the output is incomplete" };
    if writer.is_open() { download.next().await.map_err(|it| Failure::from(it).with_advice(advice)) } else { Ok(None) }
}

/// Prints all items, and returns their number.
async fn copy(mut download: DataDownload, writer: &mut Writer) -> Result<u64, Failure> {
    let mut count = 0;
    let mut progress = Progress::begin();
    while let Some(items) = next_items(&mut download, writer).await? {
        items.iter().try_for_each(|item| writer.write(&download.to_json(item)))?;
        count += items.len() as u64;
        export::show_count(&mut progress, writer, count);
    }
    Ok(count)
}

//! `zraft data`: shows, exports and imports the rows and timers of a service.

mod cells;
mod csv;
pub(super) mod export;
mod import;
mod lines;
mod read;
#[cfg(test)]
mod tests;
mod writer;

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use crate::cli::connect::Identity;
use crate::cli::output::{Failure, Output};
use crate::cli::runtime::block_on;
use crate::client::{Client, DataDownload};
use crate::description::{Description, Table};
use crate::protocol::DataRead;
use crate::types::PeerId;

/// The name of standard input and standard output.
const STANDARD: &str = "-";

#[derive(Debug, Subcommand)]
pub(super) enum Data {
    /// List the tables with their sizes, types and indexes.
    Tables(read::Tables),
    /// Print one row. Exits 5 if there is none.
    Get(read::Get),
    /// Print rows of a table in the order of their keys.
    Scan(read::Scan),
    /// Print the timers with their data.
    Timers(read::Timers),
    /// Save all rows and timers, or one table, as of one entry.
    Export(read::Export),
    /// Write the rows and timers of a file, replacing those with the same keys.
    Import(import::Import),
}

impl Data {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            match self {
                Self::Tables(tables) => tables.run(output).await,
                Self::Get(get) => get.run().await,
                Self::Scan(scan) => scan.run().await,
                Self::Timers(timers) => timers.run().await,
                Self::Export(export) => export.run(output).await,
                Self::Import(import) => import.run(output).await,
            }
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// One JSON object per line.
    Jsonl,
    /// One table, with a header.
    Csv,
}

impl Format {
    fn of_file(path: &Path) -> Self {
        let is_csv = |extension: &std::ffi::OsStr| ["csv", "tsv"].iter().any(|it| extension.eq_ignore_ascii_case(it));
        if path.extension().is_some_and(is_csv) { Self::Csv } else { Self::Jsonl }
    }
}

/// The cluster whose data a command uses.
#[derive(Debug, Args)]
struct Source {
    /// Any peer of the cluster: name@host:port.
    peer: PeerId,
    /// Timeout of each request in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Source {
    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    async fn description(&self, client: &Client) -> Result<Option<Description>, Failure> {
        Ok(client.tables(&self.peer, 0, self.timeout()).await?.description)
    }

    async fn read(&self, client: &Client, read: DataRead) -> Result<DataDownload, Failure> {
        Ok(client.read_data(&self.peer, read, self.timeout()).await?)
    }
}

fn find_table<'a>(description: &'a Description, name: &str) -> Result<&'a Table, Failure> {
    description.known_table(name).map_err(|error| Failure::absent(error.to_string()))
}

/// Encodes a key from the command line: JSON, or else text, or else the first part of a tuple.
pub(super) fn encode_key<E: ToString>(
    table: &Table,
    key: &str,
    encode: fn(&Table, &Value) -> Result<Vec<u8>, E>,
) -> Result<Bytes, Failure> {
    let text = json!(key);
    let given = serde_json::from_str(key).unwrap_or_else(|_| text.clone());
    let others = [text.clone(), json!([given]), json!([text])];
    let encoded = encode(table, &given).or_else(|error| {
        others.iter().filter(|_| !given.is_array()).find_map(|key| encode(table, key).ok()).ok_or(error)
    });
    encoded.map(Bytes::from).map_err(|error| Failure::usage(format!("the key {key}: {}", error.to_string())))
}

/// A number of rows and timers, in words.
fn counted(items: u64) -> String {
    format!("{items} {}", if items == 1 { "item" } else { "items" })
}

//! What the commands for data share: the cluster, the format of a file, tables and keys.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::Failure;
use crate::client::{Client, DataDownload};
use crate::description::{Description, Table};
use crate::node::parse_millis;
use crate::protocol::DataRead;

/// The name of standard input and standard output.
pub(super) const STANDARD: &str = "-";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// One JSON object per line.
    Jsonl,
    /// One table, with a header.
    Csv,
}

impl Format {
    pub(super) fn of_file(path: &Path) -> Self {
        let is_csv = |extension: &std::ffi::OsStr| ["csv", "tsv"].iter().any(|it| extension.eq_ignore_ascii_case(it));
        if path.extension().is_some_and(is_csv) { Self::Csv } else { Self::Jsonl }
    }
}

/// The cluster whose data a command uses.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// One or more peers of the cluster, separated by commas: name@host:port.
    pub(super) peers: Peers,
    /// Timeout of each request in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    pub(super) identity: Identity,
}

impl Source {
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    pub(super) async fn read(&self, client: &Client, read: DataRead) -> Result<DataDownload, Failure> {
        Ok(self.peers.admin(client).read_data(read, self.timeout()).await?)
    }
}

pub(super) fn find_table<'a>(description: &'a Description, name: &str) -> Result<&'a Table, Failure> {
    description.known_table(name).map_err(|error| Failure::absent(error.to_string()))
}

/// Encodes a key from the command line: JSON, or else text, or else the first part of a tuple.
pub(in crate::cli) fn encode_key<E: ToString>(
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
pub(super) fn counted(items: u64) -> String {
    format!("{items} {}", if items == 1 { "item" } else { "items" })
}
